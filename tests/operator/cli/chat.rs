//! `botmesh chat`: a bot in the terminal.

use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;

use super::botmesh;

#[test]
fn o10_the_bot_talks_in_the_terminal_and_ends_with_the_input() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut command = botmesh();
    command.arg("chat").current_dir(dir.path()).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut bot = command.spawn().unwrap();
    let mut typed = bot.stdin.take().unwrap();
    let mut lines = BufReader::new(bot.stdout.take().unwrap()).lines();
    let mut hears = |wanted: &[&str]| {
        for wanted in wanted {
            assert_eq!(lines.next().expect("the bot says something").unwrap(), *wanted);
        }
    };
    for (said, heard) in [
        ("hello", &["echo: hello"][..]),
        ("Order", &["What would you like?"]),
        ("tea", &["How many?"]),
        ("2", &["Where to?"]),
        ("Ring 1", &["Confirm? (yes/no)", "1. yes", "2. no"]),
        ("1", &["Ordered: 2 × tea, to Ring 1."]),
    ] {
        writeln!(typed, "{said}").unwrap();
        hears(heard);
    }
    // What was piped in whole is answered before it ends.
    write!(typed, "last words").unwrap();
    drop(typed);
    hears(&["echo: last words"]);
    assert!(bot.wait().unwrap().success());
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "nothing is stored");
}
