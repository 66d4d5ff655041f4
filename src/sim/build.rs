//! Tells the simulator its optimisation level, which Cargo reveals only to build scripts.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-env=VIOLET_SIM_OPT_LEVEL={}", std::env::var("OPT_LEVEL").unwrap_or_default());
}
