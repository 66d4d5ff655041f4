//! Stubs for systems other than Linux, so that the test client compiles there and skips its network scenarios.

#![allow(missing_docs, reason = "the Linux versions are documented")]

use anyhow::{Result, bail};
use std::path::{Path, PathBuf};

const NEEDS_LINUX: &str = "needs Linux: it creates network namespaces and TUN devices";

pub fn needs_root() -> Result<(), String> {
    Err(NEEDS_LINUX.into())
}

pub enum Links {}

impl Links {
    pub fn uniform(_nodes: usize, _change: &str) -> Result<Self> {
        bail!(NEEDS_LINUX)
    }
}

pub enum Place {}

impl Place {
    pub fn new(_directory: &Path, _control: Option<&PathBuf>, _run: Option<&String>) -> Result<Self> {
        bail!(NEEDS_LINUX)
    }
}

pub struct Session(Place);

impl Session {
    pub fn open(place: Place, _links: Links) -> Result<Self> {
        match place {}
    }

    pub fn namespaces(&self) -> &[resources::Namespace] {
        match self.0 {}
    }

    pub fn change(&self, _command: &str) -> Result<()> {
        match self.0 {}
    }
}

pub mod resources {
    pub const COPIES: &str = "";

    pub fn keep_private() -> std::io::Result<()> {
        Err(std::io::Error::other(super::NEEDS_LINUX))
    }

    pub enum Namespace {}

    impl Namespace {
        pub fn path(&self) -> std::path::PathBuf {
            match *self {}
        }
    }
}
