//! Generates Rust code from `proto/*.proto`: `messages.rs` (which includes the types of all packages), `schema.rs` (the
//! fields of each message as data) and `methods.rs` (the list for the enum `Method`). The folder `compat` gets the same files for the
//! released items, which `compat.txt` lists.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs};

use protox::prost_reflect::prost_types::{EnumDescriptorProto, FileDescriptorSet};
use protox::prost_reflect::{Cardinality, DescriptorPool, Kind, MethodDescriptor};

const FILES: [&str; 4] = ["rpc.proto", "lock.proto", "election.proto", "health.proto"];

/// Names that prost would turn into unusual Rust names, such as `peer_ur_ls`, `r#type` and `Nospace`. Only the Rust types have
/// the new names.
const RENAMED: [(&str, &str); 7] = [
    ("peerURLs", "peerUrls"),
    ("clientURLs", "clientUrls"),
    ("type", "kind"),
    ("READWRITE", "READ_WRITE"),
    ("NOPUT", "NO_PUT"),
    ("NODELETE", "NO_DELETE"),
    ("NOSPACE", "NO_SPACE"),
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=proto");
    let out = PathBuf::from(env::var_os("OUT_DIR").ok_or("cargo sets OUT_DIR")?);
    let mut files = protox::compile(FILES, ["proto"])?;
    let pool = DescriptorPool::from_file_descriptor_set(files.clone())?;
    fs::write(out.join("schema.rs"), schema(&pool)?)?;
    fs::write(out.join("methods.rs"), methods(&pool)?)?;
    fs::write(out.join("kinds.rs"), kind_assertions(&pool)?)?;
    write_messages(files.clone(), &out)?;

    let out = out.join("compat");
    fs::create_dir_all(&out)?;
    keep_released(&mut files);
    let pool = DescriptorPool::from_file_descriptor_set(files.clone())?;
    let names: Vec<_> = pool.all_messages().map(|message| message.name().to_owned()).collect();
    fs::write(out.join("schema.rs"), format!("pub use crate::v3::schema::{{{}}};", names.join(", ")))?;
    fs::write(out.join("methods.rs"), methods(&pool)?)?;
    write_messages(files, &out)
}

/// Removes everything that `compat.txt` doesn't list.
fn keep_released(files: &mut FileDescriptorSet) {
    let rows = include_str!("compat.txt").lines().filter(|line| !line.starts_with('#'));
    let released: BTreeMap<&str, &str> = rows.map(|row| row.split_once(' ').unwrap_or((row, ""))).collect();
    let has_part =
        |item: &str, part: &str| released.get(item).is_some_and(|parts| parts.split(' ').any(|listed| listed == part));
    let keep_enums = |enums: &mut Vec<EnumDescriptorProto>, prefix: &str| {
        enums.retain_mut(|kind| {
            let name = format!("{prefix}{}", kind.name());
            kind.value.retain(|value| has_part(&name, &value.number().to_string()));
            !kind.value.is_empty()
        });
    };

    for file in &mut files.file {
        // Comments are attached to positions, which change.
        file.source_code_info = None;
        keep_enums(&mut file.enum_type, "");

        file.message_type.retain(|message| released.contains_key(message.name()));
        for message in &mut file.message_type {
            let name = message.name().to_owned();
            message.field.retain(|field| has_part(&name, &field.number().to_string()));
            keep_enums(&mut message.enum_type, &format!("{name}."));
            message.nested_type.clear();
        }

        file.service.retain_mut(|service| {
            let name = service.name().to_owned();
            service.method.retain(|method| has_part(&name, method.name()));
            !service.method.is_empty()
        });
    }
}

fn write_messages(mut files: FileDescriptorSet, out: &Path) -> Result<(), Box<dyn Error>> {
    let rename = |name: &mut Option<String>| {
        if let Some((_, new)) = RENAMED.iter().find(|(old, _)| name.as_deref() == Some(old)) {
            *name = Some((*new).to_owned());
        }
    };
    for message in files.file.iter_mut().flat_map(|file| &mut file.message_type) {
        message.field.iter_mut().for_each(|field| rename(&mut field.name));
        message.enum_type.iter_mut().flat_map(|kind| &mut kind.value).for_each(|value| rename(&mut value.name));
    }
    for kind in files.file.iter_mut().flat_map(|file| &mut file.enum_type) {
        kind.value.iter_mut().for_each(|value| rename(&mut value.name));
    }
    prost_build::Config::new()
        .extern_path(".etcdserverpb.WatchProgressRequest", "()")
        .include_file("messages.rs")
        .out_dir(out)
        .compile_fds(files)?;
    Ok(())
}

/// A static `MessageSchema` for each message.
fn schema(pool: &DescriptorPool) -> Result<String, Box<dyn Error>> {
    let mut out = String::new();
    for message in pool.all_messages() {
        let name = message.name();
        writeln!(out, "pub static {name}: MessageSchema = MessageSchema {{ name: {name:?}, fields: &[")?;
        for field in message.fields() {
            let kind = match field.kind() {
                Kind::Enum(kind) => {
                    let values: Vec<_> = kind.values().collect();
                    // `FieldKind::Enum` contains only names, so the index of a value must be its number.
                    assert!(values.iter().map(|value| value.number()).eq(0..values.len() as i32), "{}", kind.name());
                    format!("Enum(&{:?})", values.iter().map(|value| value.name()).collect::<Vec<_>>())
                }
                Kind::Message(message) => format!("Message(&{})", message.name()),
                // `Kind` formats scalar types in lower case, such as `bytes` for `FieldKind::Bytes`.
                scalar => {
                    let name = format!("{scalar:?}");
                    name[..1].to_uppercase() + &name[1..]
                }
            };
            let (name, number, is_list) = (field.name(), field.number(), field.cardinality() == Cardinality::Repeated);
            writeln!(
                out,
                "FieldSchema {{ name: {name:?}, number: {number}, kind: FieldKind::{kind}, is_list: {is_list} }},"
            )?;
        }
        writeln!(out, "] }};")?;
    }
    Ok(out)
}

/// A call of the macro `methods!`.
fn methods(pool: &DescriptorPool) -> Result<String, Box<dyn Error>> {
    let mut out = "methods! {\n".to_owned();
    for service in pool.services() {
        writeln!(out, "{:?} {{", service.full_name())?;
        for method in service.methods() {
            let name = method.name();
            let variant = variant_of(&method);
            let (request, response) = (method.input(), method.output());
            let (request, response, is_streaming) = (request.name(), response.name(), method.is_client_streaming());
            writeln!(out, "{variant} {{ {name:?}, {request}, {response}, is_client_streaming: {is_streaming} }}")?;
        }
        writeln!(out, "}}")?;
    }
    Ok(out + "}\n")
}

/// The name of a method in the enum `Method`.
fn variant_of(method: &MethodDescriptor) -> String {
    let name = method.name();
    if method.parent_service().name() == "Health" { format!("Health{name}") } else { name.replace("KV", "Kv") }
}

/// A constant assertion about `Method::kind` for each method.
fn kind_assertions(pool: &DescriptorPool) -> Result<String, Box<dyn Error>> {
    let mut out = String::new();
    for service in pool.services() {
        for method in service.methods() {
            let kinds = match (method.is_client_streaming(), method.is_server_streaming()) {
                (true, _) => "CallKind::Bidirectional",
                (false, true) => "CallKind::Download | CallKind::Subscription",
                (false, false) => "CallKind::Unary",
            };
            writeln!(out, "const _: () = assert!(matches!(Method::{}.kind(), {kinds}));", variant_of(&method))?;
        }
    }
    Ok(out)
}
