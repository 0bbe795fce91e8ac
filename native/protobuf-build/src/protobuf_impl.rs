//! Generates the code that the published crate generates, with a parser that is written in Rust.

use std::fs;
use std::path::{Path, PathBuf};

const LENIENT_ENUM_READ: &str = "::protobuf::rt::read_proto3_enum_with_unknown_fields_into(";

/// Writes the module of one .proto file into `target`, and returns its name.
pub fn generate_module(file: &Path, includes: &[PathBuf], target: &Path) -> String {
    protobuf_codegen_pure::Codegen::new()
        .out_dir(target)
        .includes(includes)
        .input(file)
        .run()
        .expect("cannot generate the module");
    let name = file.file_stem().expect("a file has a name").to_string_lossy();
    let module = target.join(format!("{name}.rs"));
    let code = fs::read_to_string(&module).expect("cannot read the module");
    let strict: String = code.lines().map(|line| refuse_unknown_enum_values(line) + "\n").collect();
    fs::write(&module, strict).expect("cannot write the module");
    name.into_owned()
}

/// Without this change, a message of an unknown type would be read as one of type 0, which starts an election.
fn refuse_unknown_enum_values(line: &str) -> String {
    let Some((indent, arguments)) = line.split_once(LENIENT_ENUM_READ) else {
        return line.to_owned();
    };
    let field = arguments.split(", ").find_map(|argument| argument.strip_prefix("&mut "));
    let field = field.expect("the call names its field");
    format!(
        "{indent}if wire_type == ::protobuf::wire_format::WireTypeVarint {{{field} = is.read_enum()?;}} \
         else {{return ::std::result::Result::Err(::protobuf::rt::unexpected_wire_type(wire_type));}}"
    )
}
