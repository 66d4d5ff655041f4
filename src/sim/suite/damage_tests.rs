//! Damaged logs heal without an operator.

use violet_sim::disk::Harm;
use violet_sim::runs::script::play;

/// Damages one node of three again and again: while it runs, after a stop, after a kill, and with all nodes down.
fn check_heals(settings: &str) {
    let mut script = format!(
        "nodes 3 geometry=small data=yes durability=sync reply-window-ms=1000 partitions-log2=6 {settings}\n"
    );
    let phases = [
        ("run 1ms", "run 8s"),
        ("stop n1", "start n1"),
        ("crash n1", "start n1"),
        ("crash n0-n2", "start n0-n2"),
    ];
    for round in 0..16 {
        let ((before, after), harm) = (phases[round / 4], Harm::ALL[round % 4].name());
        script += &format!(
            "put gone=x via n0\nputs 30*3000=old via n0\nputs 30=r{round}- via n0\nremove gone via n0\n{before}\ndamage n1 {harm} {round}\n{after}\n\
             run 3s\nrest\nrun 1s\ndamaged\ngets 30=r{round}- via n1\ncopies 30\nget gone via n1\n"
        );
    }
    let (played, copies) = (play(&script).unwrap(), if settings.contains("backups") { 1 } else { 3 });
    let healed =
        format!("  30 of 30\ncopies 30\n  30 keys on {copies} nodes\nget gone via n1\n  no such key");
    let counts = [&healed, "rest\nrun 1s\ndamaged\n  none"].map(|text| played.matches(text).count());
    assert_eq!(counts, [16, 16], "{played}");
}

#[test]
fn the_default_mode_heals() {
    check_heals("");
}

#[test]
fn values_on_disk_heal() {
    check_heals("values=disk");
}

#[test]
fn strict_mode_heals() {
    check_heals("consistency=strict");
}

#[test]
fn the_local_log_heals_with_backups() {
    check_heals("backups=2");
}
