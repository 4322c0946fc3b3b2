#![allow(clippy::unwrap_used, reason = "tests")]

use std::fs::{self, File};
use std::path::Path;

use age::secrecy::ExposeSecret as _;
use tempfile::TempDir;
use tidegate_store::Installation;

use crate::manifest::{FORMAT, Manifest};
use crate::{BackupDirectory, CONFIG_FILE, Contents, SITE_FILE, SiteReferences, archive, configuration, encryption};

fn put(file: &Path, content: &str) {
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(file, content).unwrap();
}

fn database(dir: &Path) -> File {
    put(&dir.join("db"), "rows");
    File::open(dir.join("db")).unwrap()
}

fn archive_of(manifest: &Manifest, names: &[&str]) -> Vec<u8> {
    let dir = tempfile::tempdir().unwrap();
    let mut bytes = Vec::new();
    let files = names.iter().map(|name| Ok(((*name).to_owned(), b"content".to_vec())));
    archive::write(&mut bytes, manifest, files, &database(dir.path())).unwrap();
    bytes
}

fn unpack(bytes: &[u8]) -> Result<(TempDir, Manifest), String> {
    let dir = tempfile::tempdir().unwrap();
    let manifest = archive::unpack(bytes, dir.path()).map_err(|error| format!("{error:#}"))?;
    Ok((dir, manifest))
}

/// A gateway whose files are in `etc`, `site` and `other` below `root`.
fn contents(root: &Path) -> Contents {
    let certificate = root.join("other/cert.pem");
    put(&root.join("data/keys/consumer.key"), "key");
    put(&root.join("etc/box.toml"), &format!("# comment\n[http]\ntls_cert = {certificate:?}\n"));
    put(&certificate, "certificate");
    put(&root.join("site/site.toml"), "a = { file = \"a.js\" }\nb = { file = '../other/b' }\n");
    put(&root.join("site/a.js"), "script");
    put(&root.join("other/b"), "secret");
    let files = [(CONFIG_FILE, "etc/box.toml"), (SITE_FILE, "site/site.toml"), ("http.tls_cert", "other/cert.pem")];
    let settings = [("network.lan", "true"), ("http.addr", "\"0.0.0.0:8080\""), ("kafka.password", "\"[redacted]\"")];
    let installation = Installation {
        files: files.map(|(purpose, path)| (purpose.to_owned(), root.join(path).display().to_string())).into(),
        settings: settings.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
    };
    let read_site = |_: &Path, _: Option<&Path>| {
        let environment = [("TOKEN".to_owned(), "a\"$b".to_owned())].into();
        Ok(SiteReferences { files: vec!["a.js".to_owned(), "../other/b".to_owned()], environment, errors: Vec::new() })
    };
    Contents::collect(&root.join("data"), &installation, read_site).unwrap()
}

#[test]
fn any_changed_missing_or_added_byte_is_noticed() {
    let long_name = format!("config/{}", "x".repeat(150));
    let bytes = archive_of(&Manifest { format: FORMAT, ..Manifest::default() }, &[&long_name]);
    assert_eq!(fs::read(unpack(&bytes).unwrap().0.path().join(long_name)).unwrap(), b"content");
    // A prime step reaches every kind of field.
    for position in (0..bytes.len()).step_by(61).chain([bytes.len() - 1]) {
        let mut changed = bytes.clone();
        changed[position] ^= 0x40;
        for damaged in [&changed, &bytes[..position]] {
            let error = unpack(damaged).unwrap_err();
            assert!(error.starts_with("the backup is cut short or altered"), "{position}: {error}");
        }
    }
    assert!(unpack(&[&bytes[..], &[0]].concat()).unwrap_err().contains("checksum"));
}

#[test]
fn a_newer_format_and_foreign_paths_are_refused() {
    let newer = archive_of(&Manifest { format: FORMAT + 1, ..Manifest::default() }, &[]);
    assert!(unpack(&newer).unwrap_err().contains("a newer version"));
    for path in ["../site.toml", "/etc/passwd"] {
        let manifest = Manifest { site_file: Some(path.to_owned()), ..Manifest::default() };
        assert!(unpack(&archive_of(&manifest, &[])).unwrap_err().contains("a path outside"), "{path}");
    }
    // The library refuses to write these names, so they replace one of the same length.
    for name in ["config/../../a", "/config/absolu", "data/lock-file"] {
        let mut bytes = archive_of(&Manifest::default(), &["config/ordinar"]);
        let start = bytes.windows(name.len()).position(|window| window == b"config/ordinar").unwrap();
        let mut header = tar::Header::from_byte_slice(&bytes[start..start + 512]).clone();
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.set_cksum();
        bytes[start..start + 512].copy_from_slice(header.as_bytes());
        assert!(unpack(&bytes).unwrap_err().contains("the unexpected file"), "{name}");
    }
}

#[test]
fn the_configuration_is_adapted_to_its_new_directory() {
    let root = tempfile::tempdir().unwrap();
    let mut bytes = Vec::new();
    contents(root.path()).write(&database(root.path()), None, &mut bytes).unwrap();
    let (unpacked, manifest) = unpack(&bytes).unwrap();
    let staged = unpacked.path().join("config");
    let notes = configuration::adapt(&manifest, &[], &staged, Path::new("/new")).unwrap();
    let read = |name: &str| fs::read_to_string(staged.join(name)).unwrap();
    let other = format!("files{}/other", root.path().display());

    assert_eq!(
        read("tidegate.toml"),
        format!("[http]\ntls_cert = \"/new/{other}/cert.pem\"\n\n[network]\nlan = true\n")
    );
    assert!(read("tidegate.toml.original").starts_with("# comment"));
    assert!(notes.iter().any(|note| note.starts_with("kafka.password is not in the backup")), "{notes:?}");
    assert_eq!(read("site/site.toml"), format!("a = {{ file = \"a.js\" }}\nb = {{ file = \"/new/{other}/b\" }}\n"));
    assert_eq!([read("site/a.js"), read(&format!("{other}/b"))], ["script", "secret"]);
    assert_eq!(read("site/site.env"), "TIDEGATE_SITE=\"/new/site/site.toml\"\nTOKEN=\"a\\\"\\$b\"\n");
}

#[test]
fn a_site_without_a_site_file_gets_the_variables_of_its_revisions_back() {
    let staged = tempfile::tempdir().unwrap();
    let environment = [("KEY".to_owned(), "k".to_owned())].into();
    let manifest = Manifest { variables_file: Some("north.toml".to_owned()), environment, ..Manifest::default() };
    configuration::adapt(&manifest, &[], staged.path(), Path::new("/new")).unwrap();
    let written = fs::read_to_string(staged.path().join("site/site.env")).unwrap();
    assert_eq!(written, "KEY=\"k\"\nTIDEGATE_VARIABLES=\"/new/north.toml\"\n");
}

#[test]
fn only_the_right_key_decrypts() {
    let root = tempfile::tempdir().unwrap();
    let identities = [age::pq::Identity::generate(), age::pq::Identity::generate()];
    let recipient = identities[0].to_public().to_string().parse().unwrap();
    let mut bytes = Vec::new();
    contents(root.path()).write(&database(root.path()), Some(&recipient), &mut bytes).unwrap();
    let open = |key: &str, bytes: &[u8]| {
        let identity = root.path().join("identity");
        put(&identity, key);
        let decrypted = encryption::decrypt(bytes, Some(&identity))?;
        archive::unpack(decrypted, tempfile::tempdir().unwrap().path())
    };
    let keys = identities.map(|identity| identity.to_string().expose_secret().to_owned());
    open(&keys[0], &bytes).unwrap();
    for (key, bytes, reason) in [
        (&*keys[1], &bytes[..], "not encrypted to the key"),
        ("age1abc", &bytes, "not a private key file"),
        (&keys[0], &bytes[..bytes.len() - 1], "cut short"),
    ] {
        let error = open(key, bytes).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn rotation_deletes_only_the_oldest_of_its_own_series() {
    let root = tempfile::tempdir().unwrap();
    let target = tempfile::tempdir().unwrap();
    let contents = contents(root.path());
    let backups = BackupDirectory::new(target.path(), 1);
    put(&target.path().join("tidegate-00000000-00001-2020-01-01.tar"), "of another gateway");
    // The clock is set back after the first backup.
    let names = ["2030-01-01", "2027-01-01", "2027-01-02"]
        .map(|date| backups.add(&contents, &database(root.path()), None, date, 0).unwrap().name);
    backups.rotate(2).unwrap();
    assert_eq!(names.each_ref().map(|name| target.path().join(name).exists()), [false, true, true]);

    let error = backups.add(&contents, &database(root.path()), None, "2027-01-03", u64::MAX / 2).unwrap_err();
    assert!(error.to_string().contains("free space"), "{error}");
    assert_eq!(fs::read_dir(target.path()).unwrap().count(), 3);
}
