//! Tokens of the v3 API.
//!
//! A token is valid for a limited time. It ends early if its user is deleted or gets a new password, or if
//! authentication is enabled again. The result of the last check is stored with the token, so that most requests only
//! need a comparison of times and revisions.

use std::cell::RefCell;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, EncodingKey, Header, crypto, encode};
use ringd_storage::ids::{AuthRevision, UnixNanos};
use ringd_storage::payload::v3_auth::{By, TokenDigest};
use serde::Serialize;
use serde_json::{Map, Value};
use sha2::{Digest as _, Sha256};

use crate::config::v3::{SignedTokens, TokenSettings};
use crate::core::v3::auth::{AuthStore, Login};
use crate::shell::host::random::random_u64;

/// The alphabet of random tokens, which have 16 letters as in etcd (91 bits).
const LETTERS: &[u8; 52] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
/// Number of letters that are created from 64 random bits.
const LETTERS_PER_NUMBER: usize = 8;

/// A token that a client has sent.
#[derive(Debug)]
pub struct ShownToken {
    text: Box<[u8]>,
    /// The result of the last check, and the revision of users and roles at that time.
    login: RefCell<Option<(Rc<Login>, AuthRevision)>>,
}

impl ShownToken {
    /// Returns the token in `text`. If this is also the `last` token of the connection, the result of its last check is
    /// kept. As in etcd, `text` may begin with `Bearer`.
    pub fn again(last: &mut Option<Rc<Self>>, text: &[u8]) -> Rc<Self> {
        let text = text.strip_prefix(b"Bearer ").unwrap_or(text);
        match last {
            Some(last) if *last.text == *text => Rc::clone(last),
            _ => Rc::clone(last.insert(Rc::new(Self { text: text.into(), login: RefCell::default() }))),
        }
    }

    pub fn text(&self) -> &[u8] {
        &self.text
    }

    /// The share of one owner in the memory of the text.
    #[must_use]
    pub fn memory(self: &Rc<Self>) -> usize {
        self.text.len() / Rc::strong_count(self)
    }
}

/// The kind of tokens (`--auth-token`).
pub enum Tokens {
    /// Random tokens, whose digests are in the raft log.
    Simple {
        /// A token expires this many seconds after its last use.
        ttl: u64,
    },
    /// JSON web tokens.
    Signed(Arc<Keys>),
}

/// The claims of a JSON web token that members write, as in etcd.
#[derive(Debug, Serialize)]
struct Claims {
    username: String,
    revision: u64,
    /// Unix time in seconds.
    exp: u64,
}

/// The keys for JSON web tokens.
pub struct Keys {
    header: Header,
    signing: Option<EncodingKey>,
    verifying: DecodingKey,
    ttl: u64,
}

impl Tokens {
    /// Reads the keys, if there are any.
    ///
    /// # Errors
    /// The setting or a file is invalid.
    pub fn new(settings: &TokenSettings) -> io::Result<Self> {
        Ok(match settings {
            TokenSettings::Simple { ttl } => Self::Simple { ttl: *ttl },
            TokenSettings::Signed(signed) => {
                let keys = Keys::read(signed).map_err(|error| io::Error::other(format!("--auth-token: {error}")))?;
                Self::Signed(Arc::new(keys))
            }
        })
    }

    /// The login to which a token belongs, if the token is valid.
    #[inline]
    pub fn find(&self, token: &ShownToken, auth: &AuthStore, now: UnixNanos) -> Option<Rc<Login>> {
        if let Some((login, revision)) = &*token.login.borrow()
            && *revision == auth.revision()
            && login.use_at(now)
        {
            return Some(Rc::clone(login));
        }
        self.check(token, auth, now)
    }

    #[inline(never)]
    fn check(&self, token: &ShownToken, auth: &AuthStore, now: UnixNanos) -> Option<Rc<Login>> {
        let mut last = token.login.borrow_mut();
        let is_valid = |login: &Rc<Login>| auth.knows(login.by()) && login.use_at(now);
        let login = last.take().map(|(login, _)| login).filter(is_valid).or_else(|| {
            let found = match self {
                Self::Simple { .. } => {
                    // Logins in etcd's format are known by the text before the number.
                    let of_etcd = || auth.login(&digest(token.text.split(|byte| *byte == b'.').next()?));
                    auth.login(&digest(&token.text)).or_else(of_etcd).map(Rc::clone)
                }
                Self::Signed(keys) => keys.verify(&token.text, now).and_then(|claims| {
                    let by =
                        auth.signed_login(By { user: &claims.username, revision: AuthRevision::new(claims.revision) })?;
                    Some(Rc::new(Login::new(by, UnixNanos::ZERO.plus_seconds(claims.exp), None)))
                }),
            };
            found.filter(is_valid)
        })?;
        *last = Some((Rc::clone(&login), auth.revision()));
        Some(login)
    }
}

/// Creates a random token, which ends with `number` as in etcd.
///
/// # Errors
/// The error of `getrandom`.
pub fn random(number: u64) -> io::Result<String> {
    let mut token = String::with_capacity(2 * LETTERS_PER_NUMBER + 21);
    for _ in 0..2 {
        let mut random = random_u64()?;
        for _ in 0..LETTERS_PER_NUMBER {
            token.push(char::from(LETTERS[(random % LETTERS.len() as u64) as usize]));
            random /= LETTERS.len() as u64;
        }
    }
    Ok(format!("{token}.{number}"))
}

/// The form in which the raft log contains a token.
#[must_use]
pub fn digest(token: &[u8]) -> TokenDigest {
    Sha256::digest(token).into()
}

impl Keys {
    fn read(settings: &SignedTokens) -> Result<Self, String> {
        let method = &settings.method;
        let algorithm: Algorithm = method.parse().map_err(|_| format!("sign-method {method:?} is not known"))?;
        let read = |path: &Path| {
            let bytes = std::fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
            // As in etcd, secrets aren't PEM files.
            let is_secret = algorithm.family() == AlgorithmFamily::Hmac;
            Ok::<_, String>(if is_secret { bytes } else { ringd_input::pem(&bytes).into_owned() })
        };
        let wrong = |path: &Path| {
            let path = path.display().to_string();
            move |error: jsonwebtoken::errors::Error| format!("{path} is no key for {method}: {error}")
        };

        let signing = match &settings.private_key {
            None => None,
            Some(path) => {
                let bytes = read(path)?;
                let key = match algorithm.family() {
                    AlgorithmFamily::Hmac => EncodingKey::from_secret(&bytes),
                    AlgorithmFamily::Rsa => EncodingKey::from_rsa_pem(&bytes),
                    AlgorithmFamily::Ec => EncodingKey::from_ec_pem(&bytes),
                    AlgorithmFamily::Ed => EncodingKey::from_ed_pem(&bytes),
                };
                Some(key.map_err(wrong(path))?)
            }
        };

        let verifying = match (&settings.public_key, &settings.private_key, &signing) {
            // An HMAC secret both signs and verifies.
            (_, Some(path), Some(_)) if algorithm.family() == AlgorithmFamily::Hmac => {
                DecodingKey::from_secret(&read(path)?).map_err(wrong(path))?
            }
            (Some(path), ..) => {
                let bytes = read(path)?;
                let key = match algorithm.family() {
                    AlgorithmFamily::Hmac => DecodingKey::from_secret(&bytes),
                    AlgorithmFamily::Rsa => DecodingKey::from_rsa_pem(&bytes),
                    AlgorithmFamily::Ec => DecodingKey::from_ec_pem(&bytes),
                    AlgorithmFamily::Ed => DecodingKey::from_ed_pem(&bytes),
                };
                key.map_err(wrong(path))?
            }
            (None, Some(path), Some(key)) => {
                let public = Jwk::from_encoding_key(key, algorithm).and_then(|key| DecodingKey::from_jwk(&key));
                public.map_err(wrong(path))?
            }
            _ => return Err("a priv-key or a pub-key is needed".to_owned()),
        };

        let keys = Self { header: Header::new(algorithm), signing, verifying, ttl: settings.ttl };
        // Detects keys of another kind, and keys that don't belong together.
        if keys.signing.is_some() {
            let by = By { user: "", revision: AuthRevision::ZERO };
            let token =
                keys.sign(by, UnixNanos::ZERO).map_err(|error| format!("cannot sign with {method}: {error}"))?;
            keys.verify(token.as_bytes(), UnixNanos::ZERO).ok_or("priv-key and pub-key do not belong together")?;
        }
        Ok(keys)
    }

    /// Creates a token.
    ///
    /// # Errors
    /// This member has no private key, or signing fails.
    pub fn sign(&self, by: By<'_>, now: UnixNanos) -> Result<String, String> {
        let key = self.signing.as_ref().ok_or("this member has no priv-key")?;
        let exp = now.plus_seconds(self.ttl).get() / 1_000_000_000;
        let claims = Claims { username: by.user.to_owned(), revision: by.revision.get(), exp };
        encode(&self.header, &claims, key).map_err(|error| error.to_string())
    }

    /// Returns the claims of a token that has a valid signature and may be used from `now` on. The caller checks its end.
    ///
    /// As in etcd, `exp` and `nbf` are optional, fractions are dropped, and other claims may have any value. The checks of
    /// `jsonwebtoken::decode` are different.
    fn verify(&self, token: &[u8], now: UnixNanos) -> Option<Claims> {
        let (signed, signature) = std::str::from_utf8(token).ok()?.rsplit_once('.')?;
        if !crypto::verify(signature, signed.as_bytes(), &self.verifying, self.header.alg).ok()? {
            return None;
        }

        let object =
            |part: &str| serde_json::from_slice::<Map<String, Value>>(&URL_SAFE_NO_PAD.decode(part).ok()?).ok();
        let (header, claims) = signed.split_once('.')?;
        let (header, claims) = (object(header)?, object(claims)?);
        if header.get("alg")?.as_str()?.parse::<Algorithm>().ok()? != self.header.alg {
            return None;
        }

        // For etcd, the time 0 is a missing one.
        let seconds = |name: &str, default: u64| match claims.get(name).map_or(Some(0.0), Value::as_f64)? {
            0.0 => Some(default),
            seconds => Some(seconds as u64),
        };
        if now < UnixNanos::ZERO.plus_seconds(seconds("nbf", 0)?) {
            return None;
        }
        Some(Claims {
            username: claims.get("username")?.as_str()?.to_owned(),
            revision: claims.get("revision")?.as_f64()? as u64,
            exp: seconds("exp", u64::MAX)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(method: &str, private: Option<&str>, public: Option<&str>) -> Result<Keys, String> {
        let directory = tempfile::tempdir().expect("a directory");
        let file = |name: &str, text: &str| {
            let path = directory.path().join(name);
            std::fs::write(&path, text).expect("a file");
            path
        };
        Keys::read(&SignedTokens {
            method: method.to_owned(),
            private_key: private.map(|text| file("private", text)),
            public_key: public.map(|text| file("public", text)),
            ttl: 10,
        })
    }

    #[test]
    fn signed_tokens_contain_the_user_and_a_time_limit() {
        let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let (private, public) = (pair.serialize_pem(), pair.public_key_pem());
        let rsa = rcgen::KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256).expect("a key").serialize_pem();
        let by = By { user: "al", revision: AuthRevision::new(7) };
        let now = UnixNanos::ZERO.plus_seconds(1000);
        for (signer, verifier) in [
            (keys("HS256", Some("secret"), None), keys("HS256", Some("secret"), None)),
            (keys("ES256", Some(&private), None), keys("ES256", None, Some(&public))),
            (keys("ES256", Some(&private), Some(&public)), keys("ES256", Some(&private), None)),
            (keys("RS256", Some(&rsa), None), keys("RS256", Some(&rsa), None)),
            (keys("PS512", Some(&rsa), None), keys("PS512", Some(&rsa), None)),
        ] {
            let (signer, verifier) = (signer.expect("keys"), verifier.expect("keys"));
            let token = signer.sign(by, now).expect("a token");
            let claims = verifier.verify(token.as_bytes(), now).expect("the token is valid");
            assert_eq!((&*claims.username, claims.revision, claims.exp), ("al", 7, 1010));
            let mut forged = token.into_bytes();
            let middle = forged.len() / 2;
            forged[middle] = if forged[middle] == b'A' { b'B' } else { b'A' };
            assert!(verifier.verify(&forged, now).is_none());
        }
        let other = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key").public_key_pem();
        for (wrong, why) in [
            (keys("ES256", Some(&private), Some(&other)), "do not belong together"),
            (keys("ES256", None, None), "is needed"),
            (keys("none", Some("x"), None), "not known"),
            (keys("RS256", Some("x"), None), "no key for RS256"),
        ] {
            let said = wrong.err().expect("the keys are invalid");
            assert!(said.contains(why), "{said}");
        }
    }

    #[test]
    fn random_tokens_have_the_format_of_etcd() {
        let (one, other) = (random(17).unwrap(), random(17).unwrap());
        assert!(one != other && one.len() == 19 && one.ends_with(".17"), "{one}");
        assert!(one[..16].bytes().all(|byte| byte.is_ascii_alphabetic()), "{one}");
    }
}
