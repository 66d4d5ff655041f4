"""Rolling upgrades from the previous release, rollbacks to it, and its clients. See docs/upgrades.md."""
