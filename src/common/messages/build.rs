//! Generates Rust code from `proto/*.proto`: `messages.rs` (which includes the types of all packages), `schema.rs` (the
//! fields of each message as data) and `methods.rs` (the list for the enum `Method`).

use std::error::Error;
use std::fmt::Write as _;
use std::path::PathBuf;
use std::{env, fs};

use protox::prost_reflect::{Cardinality, DescriptorPool, Kind};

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

/// A field that only the schema has. Programs construct the released Rust types with all their fields.
const ONLY_IN_SCHEMA: &str = "hashedPassword";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=proto");
    let out = PathBuf::from(env::var_os("OUT_DIR").ok_or("cargo sets OUT_DIR")?);
    let mut files = protox::compile(FILES, ["proto"])?;
    let pool = DescriptorPool::from_file_descriptor_set(files.clone())?;
    fs::write(out.join("schema.rs"), schema(&pool)?)?;
    fs::write(out.join("methods.rs"), methods(&pool)?)?;

    let rename = |name: &mut Option<String>| {
        if let Some((_, new)) = RENAMED.iter().find(|(old, _)| name.as_deref() == Some(old)) {
            *name = Some((*new).to_owned());
        }
    };
    for message in files.file.iter_mut().flat_map(|file| &mut file.message_type) {
        message.field.retain(|field| field.name() != ONLY_IN_SCHEMA);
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
            let variant = if service.name() == "Health" { format!("Health{name}") } else { name.replace("KV", "Kv") };
            let (request, response) = (method.input(), method.output());
            let (request, response, is_streaming) = (request.name(), response.name(), method.is_client_streaming());
            writeln!(out, "{variant} {{ {name:?}, {request}, {response}, is_client_streaming: {is_streaming} }}")?;
        }
        writeln!(out, "}}")?;
    }
    Ok(out + "}\n")
}
