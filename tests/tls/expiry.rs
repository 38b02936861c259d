//! The dates of certificates in `--check-config`, in the log and in the metrics.

use ringd_testkit::authority::{CertificateFiles, CertificateOptions};
use ringd_testkit::{Instance, metric, wait_until};

use super::common::{mutual_flags, start_member};

/// 2001-01-01, the end of expired certificates.
const EXPIRED: f64 = 978_307_200.0;
/// 4096-01-01, the end of the others.
const VALID: f64 = 67_090_118_400.0;

#[test]
fn check_config_lists_all_certificates_and_rejects_expired_ones() {
    let files = CertificateFiles::new();
    let read = |name| std::fs::read_to_string(files.path(name)).expect("a file");
    std::fs::write(files.path("chain.crt"), read("good.crt") + &read("expired.crt")).expect("a file");
    std::fs::write(files.path("bundle.crt"), read("ca.crt") + &read("expired.crt")).expect("a file");
    let check = |more: &[String]| {
        let mut command = Instance::new().command();
        let output = command.arg("--check-config").args(mutual_flags(&files, "", "good")).args(more).output();
        let output = output.expect("ringd runs");
        (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
    };

    let (code, text) = check(&[]);
    assert_eq!(code, Some(0), "{text}");
    for line in ["good.crt: \"CN=ringd\"", "ca.crt: \"CN=authority\""] {
        assert!(text.contains(&format!("{line} expires at 4096-01-01T00:00:00Z\n")), "{text}");
    }

    let flag = |name: &str, file: &str| format!("--{name}={}", files.text(file));
    for (flags, file) in [
        (mutual_flags(&files, "peer-", "expired"), "expired.crt"),
        (
            vec![flag("peer-client-cert-file", "expired.crt"), flag("peer-client-key-file", "expired.key")],
            "expired.crt",
        ),
        (vec![flag("cert-file", "chain.crt")], "chain.crt"),
        (vec![flag("trusted-ca-file", "bundle.crt")], "bundle.crt"),
    ] {
        let (code, text) = check(&flags);
        assert!(code == Some(1) && text.contains(&format!("{file} has expired at 2001-01-01T00:00:00Z")), "{text}");
    }
}

#[test]
fn the_metric_has_the_dates_of_the_certificates_in_use() {
    let files = CertificateFiles::new();
    let member = start_member([mutual_flags(&files, "", "expired"), mutual_flags(&files, "peer-", "good")].concat());
    let expiry = |file| {
        let name = format!("ringd_certificate_expiry_timestamp_seconds{{file={:?}}}", files.text(file));
        metric(&member.instance.metrics(), &name)
    };
    assert_eq!(["expired.crt", "good.crt", "ca.crt"].map(expiry), [EXPIRED, VALID, VALID]);
    member.server.wait_for_log("expired.crt has expired at 2001-01-01T00:00:00Z");

    files.authority.issue(&files.path("expired"), &CertificateOptions::default());
    wait_until("the date of the new certificate", || expiry("expired.crt") == VALID);
}
