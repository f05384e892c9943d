//! Records of containers are damaged while no agent runs: the containers' files are kept.

use std::path::Path;

use orch_engine::config::ContainerId;
use orch_engine::container::Phase;

use super::support::{Host, eventually, start_time};

type Damage = (&'static str, fn(&Path));

const DAMAGES: [Damage; 3] = [
    ("emptied", |path| std::fs::write(path, "").unwrap()),
    ("removed", |path| std::fs::remove_file(path).unwrap()),
    ("one bit turned", |path| {
        let mut bytes = std::fs::read(path).unwrap();
        // In the middle, where a text often stays readable but changes its meaning.
        if let Some(byte) = bytes.len().checked_div(2).and_then(|middle| bytes.get_mut(middle)) {
            *byte ^= 1;
        }
        std::fs::write(path, bytes).unwrap();
    }),
];

fn keeper(host: &Host) -> ContainerId {
    let id = host.start_args(&["/bin/sh", "-c", "echo mine >/kept; echo up; exec sleep 1000"]);
    eventually("it has written", || host.output(&id) == "up\n");
    id
}

fn kept(directory: &Path) -> String {
    std::fs::read_to_string(directory.join("upper/kept")).unwrap_or_default()
}

#[test]
fn damaged_records_never_lose_a_containers_files() {
    let mut host = Host::new();
    let running = keeper(&host);
    let stopped = keeper(&host);
    host.engine().stop(&stopped, None, Some(0)).unwrap();
    let process = host.state(&running);
    for id in [&running, &stopped] {
        let directory = host.engine().log_directory(id).unwrap();
        let files = std::fs::read_dir(&directory).unwrap().map(|entry| entry.unwrap().path());
        let files: Vec<_> = files.filter(|path| path.is_file()).collect();
        assert!(files.iter().any(|path| path.ends_with("config.json")));
        for file in files {
            for (what, damage) in DAMAGES {
                host.close();
                let before = std::fs::read(&file).unwrap();
                damage(&file);
                host.open();
                let case = format!("{} {what}", file.display());
                assert_eq!(kept(&directory), "mine\n", "{case}");
                assert!(host.engine().unreadable().is_empty(), "{case}: one copy is enough");
                let state = host.state(&running);
                assert_eq!((state.phase, state.pid), (Phase::Running, process.pid), "{case}");
                host.close();
                std::fs::write(&file, before).unwrap();
                host.open();
            }
        }
    }
}

#[test]
fn container_with_unreadable_configuration_is_kept_and_reported() {
    for (what, damage) in DAMAGES {
        let mut host = Host::new();
        let id = keeper(&host);
        let process = host.state(&id);
        let directory = host.engine().log_directory(&id).unwrap();
        let config = directory.join("config.json");
        let whole = std::fs::read(&config).unwrap();
        host.close();
        // As an older version leaves it: without a copy.
        std::fs::remove_file(directory.join("config.copy")).unwrap();
        damage(&config);
        if what == "one bit turned" {
            std::fs::write(&config, &whole[..whole.len() - 2]).unwrap();
        }
        host.open();
        assert_eq!(kept(&directory), "mine\n", "{what}");
        assert_eq!(start_time(process.pid), Some(process.start_time), "{what}: its process was ended");
        let unreadable = host.engine().unreadable();
        assert_eq!(unreadable.iter().map(|container| &container.id).collect::<Vec<_>>(), [&id], "{what}");
        let refused = host.engine().remove(&id, true, true).unwrap_err().to_string();
        assert!(refused.contains(directory.to_str().unwrap()), "{refused}");
        host.close();
        // A user repairs it.
        std::fs::write(&config, whole).unwrap();
        host.open();
        assert_eq!(host.state(&id).phase, Phase::Running, "{what}");
    }
}

#[test]
fn name_of_an_unreadable_container_stays_reserved() {
    let mut host = Host::new();
    let mut config = host.container(&["/bin/sleep", "1000"]);
    config.name = "mine".to_owned();
    let id = host.start(config.clone());
    let path = host.engine().log_directory(&id).unwrap().join("config.json");
    let whole = std::fs::read(&path).unwrap();
    host.close();
    std::fs::remove_file(path.with_extension("copy")).unwrap();
    std::fs::write(&path, &whole[..whole.len() - 2]).unwrap();
    host.open();
    config.id = ContainerId(super::support::random_hex());
    let refused = host.engine().create(config).unwrap_err().to_string();
    assert!(
        refused.contains("cannot be read") && refused.contains(path.parent().unwrap().to_str().unwrap()),
        "{refused}"
    );
    host.close();
    std::fs::write(&path, whole).unwrap();
    host.open();
}

#[test]
fn auto_removed_container_does_not_survive_a_power_cut() {
    let mut host = Host::new();
    let mut config = host.container(&["/bin/sh", "-c", "echo mine >/kept; echo up; exec sleep 1000"]);
    config.ephemeral = true;
    let id = host.start(config);
    eventually("it has written", || host.output(&id) == "up\n");
    let directory = host.engine().log_directory(&id).unwrap();
    let whole = std::fs::read(directory.join("config.json")).unwrap();
    // Nothing of it was synced: its files exist and are empty.
    let lose = || {
        for name in ["config.json", "config.copy"] {
            std::fs::write(directory.join(name), "").unwrap();
        }
    };
    host.close();
    lose();
    host.open();
    assert_eq!(kept(&directory), "mine\n", "it runs");
    host.close();
    std::fs::write(directory.join("config.json"), whole).unwrap();
    host.open();
    host.engine().stop(&id, None, Some(0)).unwrap();
    host.close();
    lose();
    host.open();
    assert!(!directory.exists());
}
