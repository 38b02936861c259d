//! Files and variables with byte order marks, UTF-16 or Windows line ends, as editors, containers and templates write
//! them.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use base64::Engine as _;
use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::{Client, Instance, Server, scratch, wait_for, without_settings};

use super::starts::ringd;

/// UTF-16 with a byte order mark, as Notepad and PowerShell write it.
fn utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
}

/// The command line of a member whose settings are variables with Windows line ends.
fn command(instance: &Instance, variables: &[(&str, &str)]) -> Command {
    let mut command = without_settings(Command::new(env!("CARGO_BIN_EXE_ringd")));
    let (client, peer) = (instance.client_url() + "\r", instance.peer_url.clone() + "\r");
    command.env("ETCD_LISTEN_CLIENT_URLS", &client).env("ETCD_ADVERTISE_CLIENT_URLS", &client);
    command.env("ETCD_LISTEN_PEER_URLS", &peer).env("ETCD_INITIAL_ADVERTISE_PEER_URLS", &peer);
    command.env("ETCD_HEARTBEAT_INTERVAL", "50\r").env("ETCD_INITIAL_CLUSTER", "\r");
    command.env("ETCD_DATA_DIR", &instance.data_dir).envs(variables.iter().copied());
    command
}

#[test]
fn a_name_with_a_carriage_return_is_refused_unless_the_member_has_data() {
    let instance = Instance::new();
    let invalid = [("ETCD_NAME", "infra1\r")];
    let mut server = Server::spawn(command(&instance, &invalid));
    assert_eq!(server.wait_for_exit().code(), Some(1));
    let why = "ETCD_NAME=infra1\\r: the value ends with a carriage return, because its file has Windows line ends";
    assert!(server.stderr().contains(why), "{}", server.stderr());
    assert!(!instance.data_dir.exists(), "no data was created");

    let check = |variables| {
        let result = command(&instance, variables).arg("--check-config").output().expect("ringd starts");
        (result.status.code(), String::from_utf8(result.stdout).expect("text"))
    };
    let (code, result) = check(&invalid);
    assert!(code == Some(1) && result.contains(&format!("error: {why}")), "{result}");
    let (code, result) = check(&[]);
    assert!(code == Some(0) && result.contains("warning: ETCD_HEARTBEAT_INTERVAL=50\\r is used as \"50\""), "{result}");

    // For an existing member, the name only causes a warning.
    instance.started(Server::spawn(command(&instance, &[]))).kill();
    let server = instance.started(Server::spawn(command(&instance, &invalid)));
    assert!(server.stderr().contains(why), "{}", server.stderr());
    let (code, result) = check(&invalid);
    assert!(code == Some(0) && result.contains(&format!("warning: {why}")), "{result}");
}

#[test]
fn password_files_may_have_a_byte_order_mark_and_line_ends() {
    for bytes in [b"\xef\xbb\xbfs3cret\r\n".to_vec(), utf16("s3cret\r\n"), b"s3cret".to_vec()] {
        let instance = Instance::new();
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, &bytes).expect("a file");
        let server =
            Server::spawn(command(&instance, &[("ETCD_ROOT_PASSWORD_FILE", file.path().to_str().expect("text"))]));
        let credentials = base64::engine::general_purpose::STANDARD.encode("root:s3cret");
        let request = format!(
            "PUT /v2/keys/a?value=1 HTTP/1.1\r\nHost: x\r\nAuthorization: Basic {credentials}\r\nContent-Length: 0\r\n\r\n"
        );
        let status = wait_for("a response", || {
            assert!(!server.has_exited(), "{}", server.stderr());
            let mut client = Client::open(instance.client_port).ok()?;
            client.try_send(&request).ok()?;
            client.try_receive(false).ok().map(|response| response.status).filter(|status| *status != 503)
        });
        assert_eq!(status, 201, "{bytes:?}: {}", server.stderr());
    }
}

#[test]
fn configuration_files_may_be_utf8_or_have_a_byte_order_mark() {
    let scratch = scratch();
    let text = "name: a\r\nheartbeat-interval: 70\r\n";
    for bytes in [text.as_bytes().to_vec(), format!("\u{feff}{text}").into_bytes(), utf16(text)] {
        std::fs::write(scratch.path().join("f.yml"), &bytes).expect("a file");
        let result = ringd(scratch.path(), &["--check-config", "--config-file=f.yml"], &[]);
        assert!(
            result.code == Some(0) && result.out.contains("heartbeat 70 ms"),
            "{bytes:?}: {}{}",
            result.out,
            result.err
        );
    }
    std::fs::write(scratch.path().join("f.yml"), b"name: \xe4\n").expect("a file");
    let result = ringd(scratch.path(), &["--check-config", "--config-file=f.yml"], &[]);
    assert!(result.code == Some(1) && result.err.contains("f.yml is not UTF-8 from byte 7 on"), "{}", result.err);
}

#[test]
fn oversized_files_with_a_byte_order_mark_are_refused() {
    let text = format!("name: a\n#{}\nname: b\n", "x".repeat(1 << 20));
    for bytes in [format!("\u{feff}{text}").into_bytes(), utf16(&text)] {
        let scratch = scratch();
        std::fs::write(scratch.path().join("f.yml"), bytes).expect("a file");
        let result = ringd(scratch.path(), &["--check-config", "--config-file=f.yml"], &[]);
        let output = result.out + &result.err;
        assert!(result.code == Some(1) && output.contains("is larger than 1048576 bytes"), "{output}");
    }
}

#[test]
fn certificates_may_have_a_byte_order_mark_other_line_ends_and_indentation() {
    let (files, scratch) = (CertificateFiles::new(), scratch());
    let dir = scratch.path();
    let write = |name: &str, change: &dyn Fn(String) -> String| {
        let text = std::fs::read_to_string(files.path(name)).expect("a file");
        std::fs::write(dir.join(name), change(text)).expect("a file");
    };
    let changes: [(&str, &dyn Fn(String) -> String); 4] = [
        ("byte order mark", &|text| format!("\u{feff}{text}")),
        ("line ends", &|text| text.replace('\n', "\r\n")),
        ("indentation", &|text| text.replace('\n', "\n  ")),
        ("escaped line ends", &|text| text.replace('\n', "\\n")),
    ];
    let args = ["--check-config", "--cert-file=good.crt", "--key-file=good.key", "--trusted-ca-file=good.crt"];
    for (name, change) in changes {
        write("good.crt", change);
        write("good.key", change);
        let result = ringd(dir, &args, &[]);
        assert_eq!(result.code, Some(0), "{name}: {}{}", result.out, result.err);
    }
    std::fs::write(dir.join("good.key"), "\n").expect("a file");
    let result = ringd(dir, &args, &[]);
    assert!(result.code == Some(1) && result.out.contains("in key input: the file is empty"), "{}", result.out);
}

#[test]
fn secret_files_with_invisible_characters_are_refused() {
    let scratch = scratch();
    let check = |secret: &[u8]| {
        let file: &Path = &scratch.path().join("secret");
        std::fs::write(file, secret).expect("a file");
        std::fs::set_permissions(file, std::fs::Permissions::from_mode(0o600)).expect("a changed mode");
        let result = ringd(scratch.path(), &["--check-config", "--ringd-peer-secret-file=secret"], &[]);
        (result.code, result.out)
    };
    let secret = "0123456789abcdef";
    assert_eq!(check(format!("{secret}\r\n").as_bytes()).0, Some(0));
    for (bytes, why) in
        [(format!("\u{feff}{secret}").into_bytes(), "byte order mark"), (utf16(&format!("{secret}\n")), "UTF-16")]
    {
        let (code, result) = check(&bytes);
        assert!(
            code == Some(1) && result.contains("error: --ringd-peer-secret-file") && result.contains(why),
            "{result}"
        );
    }
}
