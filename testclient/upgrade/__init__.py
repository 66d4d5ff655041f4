"""The rolling upgrade and rollback of the modes that have items. See docs/upgrades.md."""
