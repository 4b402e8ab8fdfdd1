//! Tests the output of `packaging/`. The Debian package is installed, run, upgraded and purged as
//! root, under a private systemd in a temporary copy of this machine's root file system. The
//! Compose file and the bill of materials are also checked. `archive.rs` covers the archive and the
//! image.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::unistd::Uid;
use serde_json::Value;
use support::places::beside_another;
use support::process::{finish, store_program};
use support::{releases, skipped};
use tempfile::TempDir;
use yaml_rust2::{Yaml, YamlLoader};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

const INSTALLATION: &str = "the installation of the Debian package";

/// Makes a package of the programs under test, by the script of these sources.
fn package(sources: &Path, into: &Path, version: &str) -> PathBuf {
    let mut command = Command::new(sources.join("packaging/deb"));
    command.arg(Path::new(store_program()).parent().unwrap()).arg(into);
    // Compression takes time, and nobody keeps this package.
    let made = finish(command.env("VERSION", version).env("COMPRESSION", "1")).expect(0);
    PathBuf::from(made.out.trim())
}

/// Whether this is Debian or one of its kin, and the test may change a copy of its root.
fn can_install() -> bool {
    let tools = ["/usr/bin/dpkg-shlibdeps", "/lib/systemd/systemd", "/usr/sbin/adduser"];
    let can = Uid::effective().is_root() && tools.iter().all(|tool| Path::new(tool).exists());
    if !can {
        let remedy = "apt-get install dpkg-dev systemd adduser, and run this as root";
        skipped(INSTALLATION, "a tool or permission is missing", remedy);
    }
    can
}

#[test]
fn the_debian_package_is_installed_upgraded_and_purged() {
    if !can_install() {
        return;
    }
    // The package of this release has no store.toml yet.
    let Some(released) = releases::since_format(1).next().unwrap().source() else { return };
    let _place = beside_another();
    let dir = TempDir::new().unwrap();
    let old = package(&released, dir.path(), "0.0.1");
    let new = package(Path::new(ROOT), dir.path(), "0.0.2");
    let work = dir.path().join("work");
    fs::create_dir(&work).unwrap();
    // It ends by itself. If it should hang, SIGKILL ends everything that it has started.
    let mut install = Command::new("timeout");
    install.args(["--signal=KILL", "300", "unshare", "--mount", "--net", "--pid", "--fork"]);
    install.args(["--cgroup", "--ipc", "--uts", "--kill-child", "bash"]);
    install.arg(Path::new(ROOT).join("tests/packages/debian.sh")).args([&old, &new, &work]);
    let finished = finish(&mut install);
    let Ok(log) = fs::read_to_string(work.join("upper/test.log")) else {
        let why = format!("{finished:?}");
        return skipped(INSTALLATION, why, "Run this where a systemd can start in a namespace");
    };
    assert!(finished.code == 0 && log.ends_with("All is well.\n"), "{finished:#?}\n{log}");
}

#[test]
fn debian_package_contains_all_linked_documents() {
    if !support::has(&["dpkg-shlibdeps"], "the documents of the Debian package") {
        return;
    }
    let dir = TempDir::new().unwrap();
    let deb = package(Path::new(ROOT), dir.path(), "0.0.2");
    finish(Command::new("dpkg-deb").arg("--extract").arg(deb).arg(dir.path())).expect(0);
    let share = dir.path().join("usr/share");
    assert!(share.join("store/alerts.yml").is_file() && share.join("store/grafana.json").is_file());
    let pages = support::tracked_files(":(glob)docs/**/*.md");
    let pages = pages.iter().map(|page| share.join("doc/store").join(page));
    for page in
        pages.chain(["README.md", "CHANGELOG.md"].map(|it| share.join("doc/store").join(it)))
    {
        for link in fs::read_to_string(&page).unwrap().split("](").skip(1) {
            let file = link.split([')', '#']).next().unwrap();
            assert!(file.contains("://") || page.with_file_name(file).exists(), "{page:?}: {file}");
        }
    }
}

#[test]
fn bill_of_materials_lists_the_linked_crates() {
    if !support::has(&["python3"], "the bill of materials") {
        return;
    }
    let bill = finish(Command::new(Path::new(ROOT).join("packaging/materials")).current_dir(ROOT));
    let bill: Value = serde_json::from_str(&bill.expect(0).out).unwrap();
    let components = bill["components"].as_array().unwrap();
    let find = |name: &str| components.iter().find(|component| component["name"] == name);
    assert!(find("quinn").is_some_and(|quinn| quinn["licenses"][0]["expression"].is_string()));
    assert!(find("tempfile").is_none(), "that is for tests alone");
    assert!(find("ureq").is_some());
    let features = |component: &Value| -> Vec<String> {
        let all = component["properties"].as_array().unwrap().iter();
        all.map(|feature| feature["value"].as_str().unwrap().to_owned()).collect()
    };
    assert_eq!(features(&bill["metadata"]["component"]), ["otlp", "s3"]);
    let tokio = features(find("tokio").unwrap());
    assert!(tokio.contains(&"net".into()) && !tokio.contains(&"test-util".into()), "{tokio:?}");
}

/// The value of a key in a mapping, or in the one that `<<` merges into it.
fn merged<'a>(mapping: &'a Yaml, key: &str) -> &'a Yaml {
    match &mapping[key] {
        Yaml::BadValue if !mapping["<<"].is_badvalue() => merged(&mapping["<<"], key),
        value => value,
    }
}

/// One service builds the image, and the program understands each command and variable.
#[test]
fn the_compose_file_builds_once_and_starts_commands_that_exist() {
    let text = fs::read_to_string(Path::new(ROOT).join("packaging/compose.yaml")).unwrap();
    let compose = YamlLoader::load_from_str(&text).unwrap().remove(0);
    let services = compose["services"].as_hash().unwrap();
    assert_eq!(services.len(), 4);
    let builds = |service: &Yaml| !merged(service, "build").is_badvalue();
    assert_eq!(services.values().filter(|service| builds(service)).count(), 1);
    for (name, service) in services {
        assert!(builds(service) || merged(service, "pull_policy").as_str() == Some("never"));
        // Here, nobody knows the names of containers.
        let line = merged(service, "command").as_str().unwrap().replace("lb-1", "127.0.0.1");
        let help =
            finish(Command::new(store_program()).args(line.split(' ')).arg("--help")).expect(0);
        let variables = &service["environment"];
        for own in ["STORE_NAME", "STORE_CIP", "STORE_SIP"] {
            assert_eq!(variables[own], *name);
        }
        let all = [variables, &variables["<<"]].map(|some| some.as_hash().unwrap().keys());
        for variable in all.into_iter().flatten().filter(|key| key.as_str() != Some("<<")) {
            let option = variable.as_str().unwrap().replace("STORE_", "--").replace('_', "-");
            assert!(help.out.contains(&option.to_lowercase()), "{name:?} has no {option}");
        }
    }
}
