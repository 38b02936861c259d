//! Creates certificates of all common kinds, with the `openssl` commands of common guides.

use std::path::{Path, PathBuf};
use std::process::Command;

#[derive(Clone, Copy)]
pub struct Recipe<'a> {
    /// Arguments of `openssl genpkey`, or a single element with the key as PEM.
    pub key: &'a [&'a str],
    /// The lines of `-extfile`. Without them, OpenSSL before 3.2 makes an X.509 version 1 certificate.
    pub extensions: &'a [&'a str],
    /// The name of the issuer's certificate, or `None` for a self-signed one.
    pub issuer: Option<&'a str>,
    /// Further arguments of `openssl x509 -req`.
    pub further: &'a [&'a str],
}

const P256: &[&str] = &["-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-256"];
const P521: &[&str] = &["-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-521"];
const RSA_2048: &[&str] = &["-algorithm", "RSA", "-pkeyopt", "rsa_keygen_bits:2048"];
const RSA_8192: &[&str] = &[include_str!("rsa-8192.key")];
/// The names of a server on this machine.
pub const LOCAL: &str = "subjectAltName=IP:127.0.0.1,DNS:localhost";
/// The extension that `openssl req -x509` adds by default.
pub const IS_AUTHORITY: &str = "basicConstraints=CA:TRUE";

/// A certificate authority with a self-signed certificate.
pub const AUTHORITY: Recipe<'_> = Recipe { key: P256, extensions: &[IS_AUTHORITY], issuer: None, further: &[] };
/// A certificate for a client or a server, issued by the authority `root`.
pub const HOLDER: Recipe<'_> = Recipe { key: P256, extensions: &[LOCAL], issuer: Some("root"), further: &[] };

/// Kinds of certificates that etcd accepts from clients and members. See [`Openssl::make_all_kinds`].
pub const KINDS: &[(&str, Recipe<'_>)] = &[
    ("common", HOLDER),
    ("version-1", Recipe { extensions: &[], ..HOLDER }),
    ("version-1-rsa", Recipe { key: RSA_2048, extensions: &[], ..HOLDER }),
    ("version-1-self-signed", Recipe { extensions: &[], issuer: None, ..HOLDER }),
    ("self-signed", Recipe { extensions: &[LOCAL, IS_AUTHORITY], issuer: None, ..HOLDER }),
    ("self-signed-no-authority", Recipe { issuer: None, ..HOLDER }),
    ("authority", Recipe { extensions: &[LOCAL, IS_AUTHORITY], ..HOLDER }),
    ("any-purpose", Recipe { extensions: &[LOCAL, "extendedKeyUsage=anyExtendedKeyUsage"], ..HOLDER }),
    ("p521", Recipe { key: P521, issuer: Some("root-p521"), ..HOLDER }),
    ("sha512", Recipe { further: &["-sha512"], ..HOLDER }),
    ("rsa-8192", Recipe { key: RSA_8192, ..HOLDER }),
    ("unknown-issuer", Recipe { issuer: Some("unknown"), ..HOLDER }),
];

/// A directory with the certificate `NAME.crt` and the key `NAME.key` for each name.
pub struct Openssl<'a>(pub &'a Path);

impl Openssl<'_> {
    pub fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// Creates a certificate with the common name `name`. Uses the key file if it exists.
    pub fn make(&self, name: &str, recipe: &Recipe<'_>) {
        let text = |name: &str, ending: &str| self.path(&format!("{name}.{ending}")).display().to_string();
        let [key, request, extensions, certificate] = ["key", "csr", "ext", "crt"].map(|ending| text(name, ending));
        match recipe.key {
            _ if Path::new(&key).exists() => {}
            [pem] => std::fs::write(&key, pem).expect("a scratch file"),
            how => run(&[&["genpkey", "-out", &key], how].concat()),
        }
        run(&["req", "-new", "-key", &key, "-subj", &format!("/CN={name}"), "-out", &request]);
        let mut sign = vec!["x509", "-req", "-in", &request, "-days", "3650", "-out", &certificate];
        let issuer = recipe.issuer.map(|issuer| ["crt", "key"].map(|ending| text(issuer, ending)));
        match &issuer {
            Some([authority, key]) => sign.extend(["-CA", authority, "-CAkey", key, "-CAcreateserial"]),
            None => sign.extend(["-signkey", &key]),
        }
        if !recipe.extensions.is_empty() {
            std::fs::write(&extensions, recipe.extensions.join("\n")).expect("a scratch file");
            sign.extend(["-extfile", &extensions]);
        }
        sign.extend(recipe.further);
        run(&sign);
    }

    /// Creates a certificate of each of [`KINDS`], and `all.crt` with all certificates that a CA file must contain to make them
    /// valid.
    pub fn make_all_kinds(&self) {
        for (name, key) in [("root", P256), ("root-p521", P521), ("unknown", P256)] {
            self.make(name, &Recipe { key, ..AUTHORITY });
        }
        let mut trusted = vec!["root", "root-p521"];
        for (name, recipe) in KINDS {
            self.make(name, recipe);
            if recipe.issuer.is_none_or(|issuer| issuer == "unknown") {
                trusted.push(name);
            }
        }
        let text = |name: &&str| std::fs::read_to_string(self.path(&format!("{name}.crt"))).expect("a certificate");
        std::fs::write(self.path("all.crt"), trusted.iter().map(text).collect::<String>()).expect("a scratch file");
    }
}

fn run(args: &[&str]) {
    let output = Command::new("openssl").args(args).output().expect("openssl is installed");
    assert!(output.status.success(), "openssl {args:?}: {}", String::from_utf8_lossy(&output.stderr));
}
