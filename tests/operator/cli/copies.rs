//! `botmesh up` on a copy of a running group's data.

use std::fs;
use std::process::Command;

use rustix::process::Signal;

use crate::cli::{Up, ask, failure, free_range};
use support::cluster::Arena;

#[tokio::test(flavor = "multi_thread")]
async fn report_p24_up_on_a_copy_ends_and_says_that_it_is_one() {
    let _arena = Arena::enter().await;
    let up = Up::start(&[]);
    let (data, copied) = (up.root.path().join("data"), up.root.path().join("staging"));
    let copy = Command::new("cp").arg("-a").arg(&data).arg(&copied).status().unwrap();
    assert!(copy.success());
    let (public, cluster) = free_range(3);
    let staging = || {
        failure(&ask(&[
            "up",
            "--dir",
            copied.to_str().unwrap(),
            "--public",
            &format!("127.0.0.1:{public}"),
            "--cluster",
            &format!("127.0.0.1:{cluster}"),
        ]))
    };
    for _ in 0..2 {
        let (code, text) = staging();
        assert_eq!(code, 4, "{text}");
        assert!(text.contains(&format!("node 1 is running at 127.0.0.1:{}", up.ports.1)), "{text}");
    }
    // Nothing in the data of the group says that it is one.
    assert!(!fs::exists(data.join("n1/copied")).unwrap());
    up.signal(Signal::TERM);
    up.again(&[]);
}
