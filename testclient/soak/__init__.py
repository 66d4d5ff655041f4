"""`make soak`: runs each mode under a verifying load and repeated faults. See docs/tools/soak.md."""
