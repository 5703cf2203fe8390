//! The code of the `.proto` files is checked in, so that a build needs no generator. After changing them,
//! regenerate it:
//!
//!     UPDATE_EXPECT=1 cargo test -p kvnode-generated --features generators
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod methods;

use prost::Message;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

const OPTIONS_FILE: &str = "kvnode/v1/method.proto";

fn workspace() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap()
}

/// Every `.proto` file below `folder`.
fn find(folder: &Path, files: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            find(&path, files);
        } else if path.extension().is_some_and(|e| e == "proto") {
            files.push(path);
        }
    }
}

fn generate_protocols(root: &Path, out: &Path) {
    let compile = |folder: &str| {
        let mut files = Vec::new();
        find(&root.join(folder), &mut files);
        files.sort();
        protox::compile(&files, [root]).unwrap()
    };
    let all = compile("kvnode");
    let (mut services, mut messages) = (all.clone(), all);
    // prost drops custom options, so the descriptors need neither their definition nor what that imports.
    services.file.retain(|f| f.package() == "kvnode.v1" && f.name() != OPTIONS_FILE);
    services.file.iter_mut().for_each(|f| f.dependency.retain(|name| name != OPTIONS_FILE));
    messages.file.retain(|f| f.package() == "kvnode.peer.v1");
    fs::write(out.join("kvnode.v1.bin"), services.encode_to_vec()).unwrap();
    let builder = || tonic_prost_build::configure().bytes(".").emit_rerun_if_changed(false).out_dir(out);
    let api = builder().btree_map(".").codec_path("crate::codec::Codec").build_transport(false);
    // A batch has thousands of operations, and few of them have these fields.
    let rare = ["patch", "put_for", "set_ttl", "keep_ttl"];
    let api = rare.iter().fold(api, |api, field| api.boxed(format!(".kvnode.v1.Operation.{field}")));
    api.compile_fds(services).unwrap();
    builder().build_client(false).build_server(false).compile_fds(messages).unwrap();
    let etcd = compile("etcd");
    fs::write(out.join("etcd.bin"), etcd.encode_to_vec()).unwrap();
    builder().codec_path("crate::codec::Codec").build_transport(false).compile_fds(etcd).unwrap();
    share_calls(out);
    fs::write(out.join("methods.rs"), methods::rust(&read_methods(root).unwrap())).unwrap();
}

/// The methods of the files in the folder `kvnode` below `root`.
fn read_methods(root: &Path) -> Result<Vec<methods::Method>, String> {
    let mut files = Vec::new();
    find(&root.join("kvnode"), &mut files);
    let mut compiler = protox::Compiler::new([root, &workspace().join("proto")]).unwrap();
    methods::read(&compiler.open_files(files).unwrap().descriptor_pool())
}

fn generate_echo(root: &Path, out: &Path) {
    let files = protox::compile([root.join("proto/echo.proto")], [root.join("proto")]).unwrap();
    let builder = tonic_prost_build::configure().bytes(".").build_transport(false);
    builder.emit_rerun_if_changed(false).out_dir(out).compile_fds(files).unwrap();
}

/// Rewrites the generated unary calls to use the type-erased ones in `proto::unary`, which also checks the
/// request of a stream.
fn share_calls(out: &Path) {
    for (path, code) in contents(out) {
        let Ok(code) = String::from_utf8(code) else { continue };
        let code =
            code.replace("grpc.unary(method, req)", "crate::unary::serve(&mut grpc, method, req)").replace(
                "self.inner.unary(req, path, codec)",
                "crate::unary::call(&mut self.inner, req, path, codec)",
            );
        let code = code.replace(
            "grpc.server_streaming(method, req)",
            "crate::unary::serve_stream(&mut grpc, method, req)",
        );
        fs::write(out.join(path), code).unwrap();
    }
}

fn contents(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(folder).unwrap().map(|e| e.unwrap().path());
    paths.map(|p| (p.file_name().unwrap().into(), fs::read(&p).unwrap())).collect()
}

/// Compares `src/generated` in the folder `package` with what `generate` writes for that folder.
fn check(package: &str, generate: fn(&Path, &Path)) {
    let root = workspace().join(package);
    let checked_in = root.join("src/generated");
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        return generate(&root, &checked_in);
    }
    let out = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{package}-{}", std::process::id()));
    fs::create_dir_all(&out).unwrap();
    generate(&root, &out);
    let fresh = contents(&out);
    fs::remove_dir_all(&out).unwrap();
    let checked_in = contents(&checked_in);
    assert_eq!(fresh.keys().collect::<Vec<_>>(), checked_in.keys().collect::<Vec<_>>());
    for (name, bytes) in &checked_in {
        assert!(
            fresh[name] == *bytes,
            "{} is out of date: the comment at the top of this file says how to regenerate it",
            name.display()
        );
    }
}

#[test]
fn the_code_of_the_protocols_is_up_to_date() {
    check("proto", generate_protocols);
}

#[test]
fn the_code_of_the_echo_service_is_up_to_date() {
    check("benches", generate_echo);
}

#[test]
fn the_tables_of_the_go_and_python_clients_are_up_to_date() {
    let methods = read_methods(&workspace().join("proto")).unwrap();
    let tables = [
        ("client/go/methods.go", methods::go(&methods)),
        ("client/python/src/kvnode/_methods.py", methods::python(&methods)),
    ];
    for (name, code) in tables {
        let path = workspace().join(name);
        if std::env::var_os("UPDATE_EXPECT").is_some() {
            fs::write(&path, &code).unwrap();
        }
        assert!(fs::read_to_string(path).unwrap() == code, "{name} is out of date: regenerate it");
    }
}

#[test]
fn a_method_without_its_option_or_with_a_wrong_one_is_refused() {
    let root = std::env::temp_dir().join(format!("kvnode-methods-{}", std::process::id()));
    fs::create_dir_all(root.join("kvnode")).unwrap();
    let fault_of = |method: &str| {
        let head = format!("syntax = 'proto3'; package kvnode.v1; import '{OPTIONS_FILE}'; message M {{}}");
        fs::write(root.join("kvnode/new.proto"), format!("{head} service New {{ rpc Call(M) {method} }}"))
            .unwrap();
        read_methods(&root).err().unwrap_or_default()
    };
    assert_eq!(fault_of("returns (M) { option (method) = {effect: READ}; }"), "");
    assert!(fault_of("returns (M);").contains("has no effect"));
    let streaming = "returns (stream M) { option (method) = {effect: READ, shares_stream: true}; }";
    assert!(fault_of(streaming).contains("is not unary"));
    fs::remove_dir_all(&root).unwrap();
}
