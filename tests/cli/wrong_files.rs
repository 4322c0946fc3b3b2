//! Each command that takes a file names a wrong kind of file, and the way out.

use std::fs;

use super::shell::assert_fails;
use crate::harness::{Gateway, component};

const PAGE: &[u8] = b"\n<!DOCTYPE html>\n<html><title>Sign in, please</title>\n</html>\n";
const FILES: &[(&str, &[u8])] = &[
    ("yaml", b"rules:\n  hot:\n    when: t > 3\n"),
    ("json", b"{\n  \"rules\": {}\n}\n"),
    ("csv", b"name,address\nlevel,7\n"),
    ("config", b"[http]\naddr = '127.0.0.1:0'\n[plugins]\nquarantine_faults = 1\n"),
    ("site", b"[inputs.hall]\ntopic = 'hall/#'\n"),
    ("rules", b"[rules.hot]\nwhen = 'true'\n"),
    ("variables", b"limit = 3\n"),
    ("site-with-files", b"[plugins.a]\nfile = 'elf.wasm'\n[tables.b]\nfile = 'xlsx'\n"),
    ("page", PAGE),
    ("page.js", PAGE),
    ("typescript", b"export default (message: Message) => true\n"),
    ("tempFilter.js", b"export default () => true\n"),
    ("utf16.js", b"\xff\xfea\0=\0b\0"),
    ("utf16", b"a\0 \0=\0 \0b\0"),
    ("module", b"\0asm\x01\0\0\0"),
    ("xlsx", b"PK\x03\x04\x14\0\0\0xl/workbook.xml"),
    ("zip", b"PK\x03\x04\x14\0\0\0site.toml"),
    ("gzip", b"\x1f\x8b\x08\0"),
    ("sqlite", b"SQLite format 3\0"),
    ("age", b"age-encryption.org/v1\n-> X25519 a\n\xff"),
    ("mosquitto.db", b"\0\xb5\0mosquitto db"),
    ("empty", b""),
];

const CASES: &[(&str, &str)] = &[
    ("apply yaml", "yaml:1: "),
    ("apply page", "is a web page, but TOML is needed; download the raw file"),
    ("apply utf16", "is UTF-16 without a byte order mark, but TOML is needed; save it in UTF-8"),
    ("apply age", "is an encrypted backup, but TOML is needed; `tidegate restore` reads it"),
    ("apply folder", "it is a directory; name a file in it"),
    ("apply config", "config:1: http: belongs in the configuration file"),
    ("apply config", "config:4: plugins.quarantine_faults: belongs in the configuration file"),
    ("apply variables", "give a file of variables with --variables"),
    ("apply site --variables json", "cannot read json: the file is JSON, but TOML is needed"),
    ("apply site-with-files", "is a native program or library, but a WebAssembly component is needed"),
    ("apply site-with-files", "is a spreadsheet, but CSV or JSON is needed"),
    ("rollout create zip", "is a ZIP archive, but TOML is needed; unpack it first"),
    ("rule try hot --site yaml", "yaml:1: "),
    ("rule try hot --site rules --csv xlsx", "is a spreadsheet, but CSV is needed; export the data as CSV"),
    ("serve --data unused --config json", "is JSON, but TOML is needed"),
    ("serve --data unused --config site", "it belongs in a site file"),
    ("serve --data unused --config rules", "it belongs in a site file"),
    ("serve --data unused --config large", "is larger than 1 MiB, and is an SQLite database"),
    ("plugin upload elf.wasm", "build the plugin for WebAssembly"),
    ("plugin upload module", "it is a core module; convert it"),
    ("plugin upload typescript", "is JavaScript or TypeScript, but a WebAssembly component is needed"),
    ("plugin upload page.js", "is a web page, but JavaScript is needed"),
    ("plugin upload tempFilter.js", "would be named 'tempFilter' after its file"),
    ("plugin upload tempFilter.js", "rename the file, or upload it with `tidegate plugin upload --name NAME`"),
    ("plugin upload folder", "it is a directory"),
    ("plugin check utf16.js", "save it in UTF-8"),
    ("plugin check component.js", "is a WebAssembly component, but JavaScript is needed"),
    ("plugin check empty", "the file is empty"),
    ("plugin compile --output compiled gzip", "is compressed with gzip"),
    ("plugin try module --table limits=xlsx", "is a spreadsheet, but CSV or JSON is needed"),
    ("plugin test type-filter csv", "csv, line 1"),
    ("table upload limits yaml", "'rules:' does not look like a CSV header"),
    ("table upload limits sqlite", "is an SQLite database, but CSV or JSON is needed; export the data as CSV"),
    ("context create page https://example.org/context", "is a web page, but JSON is needed"),
    ("input create meter --driver modbus --connect tcp://127.0.0.1:1 --map meter=xlsx", "export the data as CSV"),
    ("bridge create up --uri mqtt://127.0.0.1:1 --broker-password-file zip", "is a ZIP archive, but text is needed"),
    ("status --url https://127.0.0.1:1 --ca page", "is a web page, but PEM is needed"),
    ("import csv json", "is JSON, but CSV is needed"),
    ("import csv gzip", "unpack it with gunzip first"),
    ("import mosquitto yaml", "the import is incomplete"),
    ("import mosquitto mosquitto.db", "choose mosquitto.conf"),
    ("import mosquitto folder", "it is a directory"),
    ("import modbus csv", "give it to `tidegate input create --map`"),
    ("import modbus config", "has no [[inputs.modbus]]"),
    ("restore tar --data restored", "is a tar archive, but a backup is needed; a backup that was packed again"),
    ("restore unpacked --data restored", "or unpacked/data/tidegate.db, which is only the database"),
    ("restore site --data restored", "it is not a file that `tidegate backup` has written"),
    ("check gzip", "is compressed with gzip, but a backup is needed; unpack it with gunzip first"),
    ("check other.db", "is the SQLite database of another program"),
    ("check age --identity zip", "cannot read zip: the file is a ZIP archive"),
];

#[tokio::test]
async fn wrong_kind_of_file_is_named() {
    let gateway = Gateway::start().await;
    for (name, content) in FILES {
        fs::write(gateway.path(name), content).unwrap();
    }
    fs::create_dir(gateway.path("folder")).unwrap();
    fs::create_dir_all(gateway.path("unpacked/data")).unwrap();
    for name in ["unpacked/manifest.json", "unpacked/data/tidegate.db"] {
        fs::write(gateway.path(name), "").unwrap();
    }
    fs::write(gateway.path("component.js"), component("threshold")).unwrap();
    fs::write(gateway.path("elf.wasm"), [&b"\x7fELF"[..], &[0; 60]].concat()).unwrap();
    fs::write(gateway.path("tar"), [&b"data/"[..], &[0; 252], b"ustar\0"].concat()).unwrap();
    fs::write(gateway.path("large"), [&b"SQLite format 3"[..], &vec![0; 1 << 20]].concat()).unwrap();
    rusqlite::Connection::open(gateway.path("other.db")).unwrap().execute("CREATE TABLE states (id)", []).unwrap();
    for (command, reason) in CASES {
        assert_fails(&gateway, command, reason);
    }
}
