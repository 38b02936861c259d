//! `ringwal rescue` and `diff` with the directories of ringd.

use ringd_testkit::{Instance, flip_bit, scratch, tail_segment, wait_until};

use super::common::{all_text, ringctl_with, ringwal, text};

#[test]
fn the_intact_part_of_a_log_becomes_a_snapshot() {
    let (instance, scratch) = (Instance::with_flags(&["--snapshot-count=5"]), scratch());
    let (server, client) = (instance.start(), instance.grpc());
    let path = |name: &str| scratch.path().join(name).display().to_string();

    let long = "long".repeat(5000);
    client.put("long", &long);
    ringctl_with(&instance, "3", &["lease", "grant", "600"]);
    client.add_user("alice").unwrap();
    wait_until("a snapshot", || {
        client.put("key", "early");
        std::fs::read_dir(instance.data_dir.join("member/snap")).unwrap().count() > 0
    });
    drop(server);

    let instance = Instance::at(&instance.data_dir);
    let (server, client) = (instance.start(), instance.grpc());
    let intact = client.put("key", "intact");
    ["damaged", "lost", "lost"].iter().for_each(|value| _ = client.put("key", value));
    drop(server);

    let output = ringwal(&instance.data_dir, "rescue", &[&path("whole.db")]);
    assert!(output.status.success() && all_text(&output).contains("nothing is known to be lost"), "{output:?}");
    let output = ringwal(&instance.data_dir, "diff", &[&path("whole.db")]);
    assert!(output.status.success() && all_text(&output).contains("they are equal"), "{output:?}");

    let segment = tail_segment(&instance.data_dir);
    flip_bit(&segment, std::fs::read(&segment).unwrap().windows(7).position(|part| part == b"damaged").unwrap() as u64);
    let output = all_text(&ringwal(&instance.data_dir, "rescue", &[&path("part.db")]));
    assert!(output.contains("lost: any key may be outdated"), "{output}");
    assert!(output.contains(&format!("with 2 keys, 1 leases and 1 users at rev:{intact}")), "{output}");

    let show = |key| text(&ringwal(path("part.db").as_ref(), "show", &[key]).stdout);
    assert_eq!([show("key"), show("long")], ["intact\n".to_owned(), long + "\n"]);
}
