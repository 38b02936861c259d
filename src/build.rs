//! Makes the linker replace some functions that glommio calls by those of `ring/seam.rs`, in all programs that run an
//! executor: the server, `ringd-in-one`, and the tests of the library. Also tells the server its level of optimization.

/// Functions of liburing, and `getrlimit64` of the C library.
const WRAPPED: [&str; 5] =
    ["__sys_io_uring_setup", "__sys_io_uring_enter", "__sys_io_uring_enter2", "__sys_io_uring_register", "getrlimit64"];

fn main() {
    // Without a `rerun-if` line, Cargo would run this script again after each change of a file in the package.
    println!("cargo:rerun-if-env-changed=RUSTC_LINKER");

    println!("cargo:rustc-env=OPT_LEVEL={}", std::env::var("OPT_LEVEL").expect("Cargo sets the level"));

    for function in WRAPPED {
        // zig, which links the programs of a release, knows only this spelling.
        println!("cargo:rustc-link-arg=-Wl,-wrap,{function}");
    }
}
