//! Restores a backup in two steps: it is unpacked and verified in a temporary directory, and only then moved into place.
//!
//! Nothing is deleted. What the backup replaces is moved to `before-restore-N` in the data directory. The old database
//! leaves first and the new one arrives last, so an interrupted restore never pairs a database with the wrong files, and
//! can be run again.

use std::fs::{self, File, Permissions};
use std::io::{self, BufReader, Read};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, lchown, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, bail, ensure};
use nix::unistd::geteuid;
use tempfile::TempDir;
use tidegate_base::config::SettingsSection;
use tidegate_base::process::data_dir::{
    DAMAGE_MARKER_FILE, KEYS_DIR, UNSEEN_LOSSES_FILE, create_private_dir, flush_file, write_private_file,
};
use tidegate_base::process::fault_points;
use tidegate_base::process::temp_paths::RemoveOnSignal;
use tidegate_base::text::file_kind::{ExpectedFile, FileKind, SIGNATURE_BYTES};
use tidegate_store::{FILE_NAME, RevokedAccess, StoreError};

use crate::archive::{self, DATABASE_ENTRY, damaged};
use crate::contents::{ENVIRONMENT_FILE, normalize};
use crate::manifest::{CONFIG_NAME, CONFIG_PREFIX, DATA_PREFIX, Manifest};
use crate::{configuration, encryption};

/// A binary file of no known kind may be a damaged backup.
const BACKUP_FILE: ExpectedFile = ExpectedFile {
    name: "a backup",
    accepts: &[FileKind::Backup, FileKind::Encrypted, FileKind::Sqlite, FileKind::Binary],
    advice: "choose a file that `tidegate backup` has written",
};
const STAGING_PREFIX: &str = "restore.tmp.";

/// Where a backup goes.
pub struct RestoreOptions<'a> {
    /// Created if it is missing.
    pub data_dir: &'a Path,
    /// Without it, the configuration is not restored.
    pub config_dir: Option<&'a Path>,
    /// The file with the private key of an encrypted backup.
    pub identity: Option<&'a Path>,
    /// The features' sections of the configuration.
    pub settings: &'a [SettingsSection],
}

/// A backup that has been verified. Dropping it leaves the directories as they were.
pub struct StagedRestore {
    staging: TempDir,
    /// `None` once the installation has begun, because the directory then marks the restore as unfinished.
    remove_on_signal: Option<RemoveOnSignal>,
    /// Declared after `staging`, which must be deleted first.
    _created_dirs: CreatedDirs,
    data_dir: PathBuf,
    /// `None` if there is no configuration to restore.
    config_dir: Option<PathBuf>,
    manifest: Option<Manifest>,
    notes: Vec<String>,
}

/// Directories, innermost first, that are removed again if they are still empty.
struct CreatedDirs(Vec<PathBuf>);

impl Drop for CreatedDirs {
    fn drop(&mut self) {
        let _ = self.0.iter().try_for_each(fs::remove_dir);
    }
}

/// Whether the file is a complete backup, as opposed to a database. Fails for a file of another kind.
pub fn is_archive(file: &Path) -> io::Result<bool> {
    let start = read_start(&mut File::open(file)?)?;
    BACKUP_FILE.check(&start)?;
    Ok(matches!(FileKind::of(&start), Some(FileKind::Backup | FileKind::Encrypted)))
}

fn read_start(input: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut start = Vec::new();
    input.take(SIGNATURE_BYTES as u64).read_to_end(&mut start)?;
    Ok(start)
}

impl StagedRestore {
    /// Reads and verifies a backup of either form. It blocks.
    pub async fn stage(input: impl Read, options: &RestoreOptions<'_>) -> anyhow::Result<Self> {
        let data_dir = normalize(&std::path::absolute(options.data_dir)?);
        let write_error = || format!("cannot write to {}", data_dir.display());
        let created_dirs =
            CreatedDirs(data_dir.ancestors().take_while(|dir| !dir.exists()).map(Path::to_owned).collect());
        create_private_dir(&data_dir).with_context(write_error)?;
        let mut builder = tempfile::Builder::new();
        builder.prefix(STAGING_PREFIX).permissions(Permissions::from_mode(0o700));
        let staging = builder.tempdir_in(&data_dir).with_context(write_error)?;
        let remove_on_signal = Some(RemoveOnSignal::new(staging.path()));
        let manifest = unpack(input, options.identity, staging.path())?;
        verify_database(&staging.path().join(DATABASE_ENTRY), manifest.is_some()).await?;
        let mut notes = Vec::new();
        let mut config_dir = None;
        match (&manifest, options.config_dir) {
            (Some(manifest), Some(directory)) => {
                let directory = config_dir.insert(normalize(&std::path::absolute(directory)?));
                notes =
                    configuration::adapt(manifest, options.settings, &staging.path().join(CONFIG_PREFIX), directory)?;
            }
            (Some(_), None) => {
                notes.push(
                    "The configuration was not restored. To get it, run this again with --config-dir DIR --force."
                        .to_owned(),
                );
            }
            (None, _) => {
                notes.push("This backup has only the database, so keys and configuration stay as they are.".to_owned());
            }
        }
        Ok(Self { staging, remove_on_signal, _created_dirs: created_dirs, data_dir, config_dir, manifest, notes })
    }

    /// The unpacked database.
    #[must_use]
    pub fn database(&self) -> PathBuf {
        self.staging.path().join(DATABASE_ENTRY)
    }

    /// The staged keys and configuration files that their directories lack, or have with another content. Each comes
    /// with its target.
    fn changed_files(&self) -> anyhow::Result<Vec<(PathBuf, PathBuf)>> {
        let keys = (self.staging.path().join(DATA_PREFIX).join(KEYS_DIR), self.data_dir.join(KEYS_DIR));
        refuse_link(&keys.1)?;
        let configuration = self.config_dir.clone().map(|target| (self.staging.path().join(CONFIG_PREFIX), target));
        let mut directories: Vec<_> = configuration.into_iter().chain([keys]).collect();
        let mut files = Vec::new();
        while let Some((staged, target)) = directories.pop() {
            for entry in fs::read_dir(staged).into_iter().flatten() {
                let entry = entry?;
                let target = target.join(entry.file_name());
                if entry.file_type()?.is_dir() {
                    refuse_link(&target)?;
                    let name = target.display();
                    ensure!(target.is_dir() || !target.exists(), "{name} is in the way of a directory; remove it");
                    directories.push((entry.path(), target));
                } else if fs::read(&target).ok() != Some(fs::read(entry.path())?) {
                    ensure!(!target.is_dir(), "the directory {} is in the way of a file; remove it", target.display());
                    files.push((entry.path(), target));
                }
            }
        }
        files.sort_unstable();
        Ok(files)
    }

    /// The existing files that [`StagedRestore::install`] would replace.
    pub fn replaced_files(&self) -> anyhow::Result<Vec<PathBuf>> {
        let targets = self.changed_files()?.into_iter().map(|(_, target)| target);
        let targets = std::iter::once(self.data_dir.join(FILE_NAME)).chain(targets);
        Ok(targets.filter(|target| target.symlink_metadata().is_ok()).collect())
    }

    /// Advances the backup's counters beyond the ids that an earlier restore may have assigned.
    pub async fn skip_used_ids(&self, now_ms: i64) -> Result<(), StoreError> {
        match tidegate_store::skip_ids_for_restore(&self.database(), &self.replaced_database(), now_ms).await {
            // The rest of a damaged database is still worth restoring.
            Err(StoreError::Damaged(_)) => Ok(()),
            result => result,
        }
    }

    /// Takes out of the backup the access that the replaced database has revoked since. It blocks.
    pub fn apply_revocations(&mut self) -> anyhow::Result<()> {
        let revocations = tidegate_store::apply_revocations(&self.database(), &self.replaced_database())
            .context("cannot keep revoked access out of the backup")?;
        for (kind, names) in &revocations.names {
            self.notes.push(format!("{}: {}.", describe_revoked(*kind), names.join(", ")));
        }
        if revocations.is_incomplete {
            self.notes.push(
                "The replaced database is damaged, so access that was revoked after the backup may be valid again. Repeat \
                 your later changes of users, passwords, roles, API clients, destinations and the keys of sites."
                    .to_owned(),
            );
        }
        let affects_logins =
            |kind| matches!(kind, RevokedAccess::User | RevokedAccess::Password | RevokedAccess::Roles);
        if revocations.names.iter().any(|(kind, _)| affects_logins(*kind)) {
            self.notes.push(
                "If you cannot log in, or have no administrator left, stop the gateway and use `tidegate user password`, \
                 `update` or `create` with --data."
                    .to_owned(),
            );
        }
        Ok(())
    }

    fn replaced_database(&self) -> PathBuf {
        // An interrupted restore has already moved it.
        let moved = self.kept_dir().join(FILE_NAME);
        if moved.exists() { moved } else { self.data_dir.join(FILE_NAME) }
    }

    /// Moves the backup into place, and returns notes for the user. The caller must hold the data directory's lock.
    pub fn install(mut self) -> anyhow::Result<Vec<String>> {
        let files = self.changed_files()?;
        if let Some(directory) = &self.config_dir {
            // Fail before the database moves.
            self.create_dir(directory).with_context(|| format!("cannot create {}", directory.display()))?;
            tempfile::tempfile_in(directory).with_context(|| format!("cannot write to {}", directory.display()))?;
        }
        self.remove_on_signal = None;
        let kept = self.kept_dir();
        let database_files = ["", "-wal", "-shm", "-journal"].map(|suffix| format!("{FILE_NAME}{suffix}"));
        for name in database_files.iter().map(String::as_str).chain([DAMAGE_MARKER_FILE, UNSEEN_LOSSES_FILE]) {
            if self.data_dir.join(name).symlink_metadata().is_ok() {
                self.create_dir(&kept)?;
                self.rename(&self.data_dir.join(name), &kept.join(name))?;
            }
        }
        for (staged, target) in files {
            let installed = self.install_file(&staged, &target, &kept);
            installed.with_context(|| format!("cannot write {}; correct that, and restore again", target.display()))?;
        }
        self.set_owner(&self.database(), false)?;
        self.set_owner(&self.data_dir.join("lock"), false)?;
        self.rename(&self.database(), &self.data_dir.join(FILE_NAME))?;
        // A restore that was killed has left its directory behind.
        for directory in staging_dirs(&self.data_dir) {
            let _ = fs::remove_dir_all(directory);
        }
        if kept.exists() {
            let advice = if self.manifest.as_ref().is_some_and(|manifest| manifest.lacks_history) {
                "This backup has no history, so keep that directory: its database has the readings."
            } else {
                "Delete it when all works."
            };
            self.notes.push(format!("The replaced files are in {}. {advice}", kept.display()));
        }
        Ok(std::mem::take(&mut self.notes))
    }

    /// The shell commands that start the restored gateway.
    #[must_use]
    pub fn start_commands(&self) -> Vec<String> {
        let quote = |path: &Path| {
            let text = path.display().to_string();
            let is_plain = text.chars().all(|it| it.is_alphanumeric() || "/._-".contains(it));
            if is_plain { text } else { format!("'{}'", text.replace('\'', "'\\''")) }
        };
        let serve = format!("tidegate serve --data {}", quote(&self.data_dir));
        let Some(directory) = &self.config_dir else { return vec![serve] };
        let needs_environment = self.manifest.as_ref().is_some_and(Manifest::needs_environment);
        let environment =
            needs_environment.then(|| format!("set -a; . {}; set +a", quote(&directory.join(ENVIRONMENT_FILE))));
        environment.into_iter().chain([format!("{serve} --config {}", quote(&directory.join(CONFIG_NAME)))]).collect()
    }

    /// The directory for the replaced files. A repeated restore uses that of the interrupted one, so that a database and
    /// its log stay together.
    fn kept_dir(&self) -> PathBuf {
        let path = |number: u32| self.data_dir.join(format!("before-restore-{number}"));
        let free = (1..u32::MAX).find(|number| path(*number).symlink_metadata().is_err()).unwrap_or(u32::MAX);
        let was_interrupted = staging_dirs(&self.data_dir).count() > 1 && !self.data_dir.join(FILE_NAME).exists();
        path(if was_interrupted && free > 1 && !path(free - 1).is_symlink() { free - 1 } else { free })
    }

    fn install_file(&self, staged: &Path, target: &Path, kept: &Path) -> anyhow::Result<()> {
        if let Ok(existing) = target.symlink_metadata() {
            let kept_file = kept.join(staged.strip_prefix(self.staging.path())?);
            self.create_dir(kept_file.parent().unwrap_or(kept))?;
            // As root, following a link could give the gateway's user a copy of any file.
            if existing.is_symlink() {
                symlink(fs::read_link(target)?, &kept_file)?;
            } else {
                write_private_file(&kept_file, &fs::read(target)?)?;
            }
        }
        self.create_dir(target.parent().context("invariant: the path is absolute")?)?;
        write_private_file(target, &fs::read(staged)?)?;
        fault_points::point("restore-install");
        Ok(self.set_owner(target, !target.starts_with(&self.data_dir))?)
    }

    fn create_dir(&self, directory: &Path) -> io::Result<()> {
        let missing: Vec<_> = directory.ancestors().take_while(|ancestor| !ancestor.exists()).collect();
        create_private_dir(directory)?;
        missing.into_iter().try_for_each(|created| self.set_owner(created, !created.starts_with(&self.data_dir)))
    }

    /// Under `sudo`, gives a file to the owner of the data directory. That user may only read the configuration.
    fn set_owner(&self, path: &Path, is_configuration: bool) -> io::Result<()> {
        let owner = fs::metadata(&self.data_dir)?;
        if !geteuid().is_root() || owner.uid() == 0 {
            return Ok(());
        }
        if is_configuration {
            fs::set_permissions(path, Permissions::from_mode(if path.is_dir() { 0o750 } else { 0o640 }))?;
        }
        lchown(path, (!is_configuration).then_some(owner.uid()), Some(owner.gid()))
    }

    fn rename(&self, from: &Path, to: &Path) -> anyhow::Result<()> {
        fs::rename(from, to).with_context(|| format!("cannot move {} to {}", from.display(), to.display()))?;
        flush_file(File::open(to.parent().unwrap_or(&self.data_dir))?)?;
        flush_file(File::open(&self.data_dir)?)?;
        fault_points::point("restore-install");
        Ok(())
    }
}

fn describe_revoked(kind: RevokedAccess) -> &'static str {
    match kind {
        RevokedAccess::Tenant => {
            "These tenants were deleted after the backup. They are back with their inputs and rules, but without users; \
             delete them again if you do not need them"
        }
        RevokedAccess::UnknownUserChange => {
            "These users were changed after the backup, but an earlier restore has removed the changes. Set their \
             passwords and roles again"
        }
        RevokedAccess::User => "These users were deleted after the backup, and stay deleted",
        RevokedAccess::Password => "These users keep the passwords that they got after the backup",
        RevokedAccess::Roles => "These users lost roles after the backup, and do not get them back",
        RevokedAccess::MqttPermissions => "These users keep the MQTT permissions that they got after the backup",
        RevokedAccess::ApiClient => "These API clients were deleted after the backup, and stay deleted",
        RevokedAccess::ApiClientRights => "These API clients keep the key and the ACL that they got after the backup",
        RevokedAccess::Destination => "These destinations were deleted after the backup, and stay deleted",
        RevokedAccess::SiteKey => "The keys of these sites were revoked after the backup, and stay revoked",
    }
}

fn refuse_link(directory: &Path) -> anyhow::Result<()> {
    let name = directory.display();
    ensure!(!directory.is_symlink(), "{name} is a symbolic link, which a restore does not follow; remove it");
    Ok(())
}

/// Whether a restore into `data_dir` was interrupted. Until it is repeated, the directory may have no database.
#[must_use]
pub fn is_restore_unfinished(data_dir: &Path) -> bool {
    staging_dirs(data_dir).next().is_some()
}

fn staging_dirs(data_dir: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(data_dir).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(STAGING_PREFIX)).map(|entry| entry.path())
}

/// Returns `None` for a backup of only the database.
fn unpack(mut input: impl Read, identity: Option<&Path>, target: &Path) -> anyhow::Result<Option<Manifest>> {
    let start = read_start(&mut input)?;
    if FileKind::of(&start) != Some(FileKind::Encrypted) {
        return unpack_plain(&start, input, target);
    }
    let mut decrypted = encryption::decrypt(BufReader::new(start.chain(input)), identity)?;
    unpack_plain(&read_start(&mut decrypted).map_err(damaged)?, decrypted, target)
}

fn unpack_plain(start: &[u8], rest: impl Read, target: &Path) -> anyhow::Result<Option<Manifest>> {
    let mut input = BufReader::new(start.chain(rest));
    BACKUP_FILE.check(start)?;
    let kind = FileKind::of(start);
    if kind == Some(FileKind::Sqlite) {
        archive::copy_to_new_file(&mut input, &target.join(DATABASE_ENTRY))?;
        return Ok(None);
    }
    ensure!(
        kind == Some(FileKind::Backup),
        "it is not a file that `tidegate backup` has written, or it is cut short or altered"
    );
    archive::unpack(input, target).map(Some)
}

/// With a checksum, any damage was in the original too, and is no reason to refuse the rest.
async fn verify_database(file: &Path, has_checksum: bool) -> anyhow::Result<()> {
    let describe = |error| match error {
        StoreError::Newer => anyhow!("the backup was written by a newer version of Tidegate; restore it with that one"),
        StoreError::Foreign => anyhow!("it is not a database of Tidegate; {}", BACKUP_FILE.advice),
        StoreError::Damaged(finding) => damaged(finding),
        error => error.into(),
    };
    tidegate_store::ensure_known_schema(file).await.map_err(describe)?;
    if !has_checksum && let Some(finding) = tidegate_store::check(file).await.map_err(describe)?.findings.first() {
        bail!(damaged(finding));
    }
    Ok(())
}
