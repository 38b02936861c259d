//! Checks that the swarm test knows each flag that etcd doesn't have.

use ringd::config::flags::{FLAGS, find};

#[path = "../cluster/swarm/flags.rs"]
mod flags;

use flags::{DRAWN, NOT_DRAWN};

#[test]
fn each_own_flag_has_test_values_or_a_reason() {
    let with_values = DRAWN.iter().filter(|(_, _, values)| !values.is_empty()).map(|(name, ..)| *name);
    let with_reason = NOT_DRAWN.iter().filter(|(_, reason)| !reason.is_empty()).map(|(name, _)| *name);
    let listed: Vec<&str> = with_values.chain(with_reason).collect();

    for flag in FLAGS.iter().filter(|flag| flag.name.starts_with("ringd-")) {
        let rows = listed.iter().filter(|name| **name == flag.name).count();
        assert_eq!(rows, 1, "give --{} test values or a reason in tests/cluster/swarm/flags.rs", flag.name);
    }
    for name in listed {
        assert!(find(name).is_some(), "ringd has no flag --{name}");
    }
}
