"""`make recovery`: measures the crash recovery of a cluster with backups. See docs/ramcloud.md."""
