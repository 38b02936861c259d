//! Calculates a bcrypt hash in slices, for the passwords in the log of etcd 3.4. At once, it would block the event loop.

use base64::Engine as _;
use base64::alphabet::BCRYPT;
use base64::engine::general_purpose::{GeneralPurpose, NO_PAD};
use blowfish::Blowfish;

pub(super) const PASSWORD_BYTES_MAX: usize = 72;
/// etcd's default. The number of rounds is two to this power.
const COST: u32 = 10;
/// Takes about a millisecond.
const ROUNDS_PER_STEP: u32 = 16;
/// The hash is this text after 64 encryptions, without its last byte.
const PLAINTEXT: [&[u8; 8]; 3] = [b"OrpheanB", b"eholderS", b"cryDoubt"];

pub(super) struct PasswordHasher {
    cipher: Blowfish,
    key: Vec<u8>,
    salt: [u8; 16],
    rounds_left: u32,
}

impl PasswordHasher {
    pub(super) fn new(password: &[u8], salt: [u8; 16]) -> Self {
        let (mut cipher, key) = (Blowfish::bc_init_state(), [password, b"\0"].concat());
        cipher.salted_expand_key(&salt, &key);
        Self { cipher, key, salt, rounds_left: 1 << COST }
    }

    /// Returns the hash after the last step.
    pub(super) fn step(&mut self) -> Option<String> {
        for _ in 0..ROUNDS_PER_STEP {
            self.cipher.bc_expand_key(&self.key);
            self.cipher.bc_expand_key(&self.salt);
        }
        self.rounds_left -= ROUNDS_PER_STEP;
        if self.rounds_left > 0 {
            return None;
        }

        let encrypt = |block: &[u8; 8]| {
            let block = u64::from_be_bytes(*block);
            (0..64).fold([(block >> 32) as u32, block as u32], |halves, _| self.cipher.bc_encrypt(halves))
        };
        let mut hash: Vec<u8> = PLAINTEXT.into_iter().flat_map(encrypt).flat_map(u32::to_be_bytes).collect();
        hash.pop();

        let base64 = GeneralPurpose::new(&BCRYPT, NO_PAD);
        Some(format!("$2a${COST}${}{}", base64.encode(self.salt), base64.encode(hash)))
    }
}
