use std::os::unix::fs::PermissionsExt;

use super::*;

fn file(project: &Project, name: &str) -> String {
    let (_, bytes) = project.files.iter().find(|(path, _)| path == name).unwrap();
    String::from_utf8(bytes.clone()).unwrap()
}

#[test]
fn any_directory_name_becomes_a_valid_package_name() {
    let long = format!("{} b", "a".repeat(PACKAGE_NAME_MAX - 1));
    for (directory, name) in [
        ("my-bot", "my-bot"),
        ("no/such/Pizza Bot!/", "pizza-bot"),
        ("--_x\"{source}", "x-source"),
        ("24x7", "my-24x7"),
        ("Botmesh_Client", "my-botmesh-client"),
        ("бот", "bot"),
        ("/", "bot"),
        (&long, &long[..PACKAGE_NAME_MAX - 1]),
    ] {
        assert_eq!(package_name(Path::new(directory)), name, "{directory}");
    }
}

#[test]
fn hi4_manifests_refer_to_the_exact_source_and_never_to_a_registry() {
    let odd = "/a \"b\"\\c\u{7f}/{name} {build}/é";
    let project = |sdk| Project::new("bot", &sdk, Path::new("/bin/botmesh")).unwrap();
    for (sdk, key) in [(Sdk::Crate(odd.into()), "path"), (Sdk::Git(odd.into()), "git")] {
        let manifest: toml::Table = file(&project(sdk), "Cargo.toml").parse().unwrap();
        for section in ["dependencies", "dev-dependencies"] {
            assert_eq!(manifest[section]["botmesh"][key].as_str(), Some(odd));
        }
    }
    let manifest = file(&project(Sdk::NodePackage(odd.into())), "package.json");
    let manifest: serde_json::Value = serde_json::from_str(&manifest).unwrap();
    assert_eq!(manifest["dependencies"]["botmesh-client"], format!("file:{odd}"));
    assert_eq!(project(Sdk::Pip("/it's".into())).commands[1], r"pip install '/it'\''s'");
}

#[test]
fn a_path_that_npm_would_misread_is_rejected() {
    let sdk = Sdk::NodeSources("/src/c#/botmesh".into());
    let failure = Project::new("bot", &sdk, Path::new("/bin/botmesh")).unwrap_err();
    assert!(failure.to_string().contains("npm cannot link to /src/c#/botmesh"), "{failure}");
}

#[test]
fn a_library_in_a_directory_that_all_users_can_write_is_not_chosen() {
    let root = tempfile::tempdir().unwrap();
    fs::write(root.path().join("Cargo.toml"), "[package]\nname = \"botmesh\"\n").unwrap();
    let found = || Sdk::of_binary(Language::Rust, &root.path().join("target/botmesh")).ok();
    let here = Some(Sdk::Crate(root.path().to_owned()));
    assert_eq!(found(), here);
    fs::set_permissions(root.path(), fs::Permissions::from_mode(0o777)).unwrap();
    assert_ne!(found(), here);
}

#[test]
fn hi3_a_failed_write_removes_what_it_created() {
    let root = tempfile::tempdir().unwrap();
    let files = ["a/first", "a/first/second"].map(|name| (name.to_owned(), Vec::new()));
    let failure = write(&root.path().join("deep/bot"), &files).unwrap_err();
    assert!(failure.to_string().contains("a/first/second"), "{failure}");
    assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0);
}
