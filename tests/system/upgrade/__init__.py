"""Rolling upgrades and rollbacks of the modes that have items, and the rollout of encryption. See docs/upgrades.md."""
