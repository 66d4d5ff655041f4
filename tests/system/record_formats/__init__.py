"""Records what a release stores in each mode, for tests/formats.rs. See tests/formats/README.md."""
