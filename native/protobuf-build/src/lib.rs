//! The part of the crate protobuf-build that the build script of raft-proto calls, without `protoc`.
//!
//! The published crate bundles no `protoc` for Apple Silicon, and accepts only an installed version 3.

mod protobuf_impl;

use std::path::{Path, PathBuf};
use std::{env, fs};

#[derive(Default)]
pub struct Builder {
    files: Vec<PathBuf>,
    includes: Vec<PathBuf>,
}

impl Builder {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn search_dir_for_protos(&mut self, folder: &str) -> &mut Self {
        let entries = fs::read_dir(folder).expect("cannot list the .proto files");
        self.files = entries.map(|entry| entry.expect("cannot list the .proto files").path()).collect();
        self
    }

    pub fn includes(&mut self, folders: &[String]) -> &mut Self {
        self.includes = folders.iter().map(PathBuf::from).collect();
        self
    }

    /// The parser already contains Google's files and `rustproto.proto`.
    pub fn include_google_protos(&mut self) -> &mut Self {
        self
    }

    /// Writes a module for each file, and the `protos/mod.rs` that raft-proto includes.
    pub fn generate(&self) {
        let target = Path::new(&env::var_os("OUT_DIR").expect("cargo sets OUT_DIR")).join("protos");
        fs::create_dir_all(&target).expect("cannot create the folder of the modules");
        let mut declarations = String::new();
        for file in &self.files {
            let module = protobuf_impl::generate_module(file, &self.includes, &target);
            declarations += &format!("pub mod {module};\n");
        }
        fs::write(target.join("mod.rs"), declarations).expect("cannot write mod.rs");
    }
}
