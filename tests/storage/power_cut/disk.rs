//! A model of a file system that gives only the guarantees of POSIX. It does no I/O.
//!
//! - A flush of a file makes durable the data and the length that the file had when the flush started.
//! - A flush of a directory does the same for its entries. Flushing a file does not make its name durable.
//! - Of everything else, a power cut leaves any part, in any order. Only a rename within one directory is atomic.
//! - As on Linux, a failed flush marks its pages clean. They can still be read, but never reach the disk unless they
//!   are written again.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::harness::SeededRng;

/// The unit in which the kernel caches and writes files.
pub(super) const PAGE_BYTES: usize = 4096;
pub(super) const SECTOR_BYTES: usize = 512;

/// A successful system call, or one end of a flush. Paths are relative to the root of the disk.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Operation {
    /// Does nothing if the file exists.
    CreateFile(PathBuf),
    CreateDirectory(PathBuf),
    Write {
        path: PathBuf,
        offset: usize,
        #[serde(with = "as_base64")]
        bytes: Vec<u8>,
    },
    Truncate(PathBuf, usize),
    /// Makes the file at least this long.
    Allocate(PathBuf, usize),
    Rename(PathBuf, PathBuf),
    Remove(PathBuf),
    FlushStarted {
        path: PathBuf,
        thread: u32,
    },
    FlushEnded {
        path: PathBuf,
        thread: u32,
        succeeded: bool,
    },
}

impl Operation {
    pub(super) fn path(&self) -> &Path {
        match self {
            Self::CreateFile(path)
            | Self::CreateDirectory(path)
            | Self::Write { path, .. }
            | Self::Truncate(path, _)
            | Self::Allocate(path, _)
            | Self::Rename(path, _)
            | Self::Remove(path)
            | Self::FlushStarted { path, .. }
            | Self::FlushEnded { path, .. } => path,
        }
    }
}

/// The content of each file by path; `None` for a directory.
pub(super) type Image = BTreeMap<PathBuf, Option<Vec<u8>>>;

/// What a power cut does to changes that were not flushed.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Damage {
    /// The probability that a block or a change of a directory has reached the disk.
    pub(super) survival_percent: u64,
    /// The unit that the disk writes atomically.
    pub(super) block_bytes: usize,
    /// In each file with unflushed pages, one of these pages is filled with random bytes.
    pub(super) garble: bool,
}

impl Damage {
    pub(super) const ONLY_FLUSHED: Self = Self { survival_percent: 0, block_bytes: PAGE_BYTES, garble: false };

    fn survives(self, rng: &mut SeededRng) -> bool {
        rng.below(100) < self.survival_percent
    }
}

/// Indexes [`Disk::nodes`].
type Inode = usize;
type Entries = BTreeMap<PathBuf, Inode>;
/// Names that are set or removed together.
type DirectoryChange = Vec<(PathBuf, Option<Inode>)>;

#[derive(Clone)]
enum FileChange {
    /// The offset and the whole content of a page after a write.
    Page(usize, Vec<u8>),
    Length(usize),
}

/// A file or directory in two versions, as processes see it and as it is guaranteed to be on disk, with the changes in
/// between.
#[derive(Clone)]
struct Versions<Content, Change> {
    cached: Content,
    durable: Content,
    /// Oldest first, each with its [`Disk::clock`].
    unflushed: Vec<(u64, Change)>,
}

impl<Content: Default, Change> Versions<Content, Change> {
    fn new() -> Self {
        Self { cached: Content::default(), durable: Content::default(), unflushed: Vec::new() }
    }

    fn take_unflushed(&mut self, before: u64) -> impl Iterator<Item = Change> + use<Content, Change> {
        let later = self.unflushed.split_off(self.unflushed.partition_point(|(time, _)| *time < before));
        std::mem::replace(&mut self.unflushed, later).into_iter().map(|(_, change)| change)
    }
}

type File = Versions<Vec<u8>, FileChange>;
type Directory = Versions<Entries, DirectoryChange>;

impl File {
    fn set_length(&mut self, time: u64, length: usize) {
        resize(&mut self.cached, length);
        self.unflushed.push((time, FileChange::Length(length)));
    }

    fn grow(&mut self, time: u64, length: usize) {
        if length > self.cached.len() {
            self.set_length(time, length);
        }
    }

    fn write(&mut self, time: u64, offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        self.grow(time, end);
        self.cached[offset..end].copy_from_slice(bytes);
        for page in (offset - offset % PAGE_BYTES..end).step_by(PAGE_BYTES) {
            let content = self.cached[page..self.cached.len().min(page + PAGE_BYTES)].to_vec();
            self.unflushed.push((time, FileChange::Page(page, content)));
        }
    }

    fn flush(&mut self, started: u64) {
        for change in self.take_unflushed(started) {
            match change {
                FileChange::Page(offset, content) => overwrite(&mut self.durable, offset, &content),
                FileChange::Length(length) => resize(&mut self.durable, length),
            }
        }
    }

    fn after_cut(&self, damage: Damage, rng: &mut SeededRng) -> Vec<u8> {
        // The file has one of the lengths that it had since the last flush, regardless of which blocks were written.
        let lengths = self.unflushed.iter().filter(|(_, change)| matches!(change, FileChange::Length(_))).count();
        let mut lengths_left = match damage.survival_percent {
            0 => 0,
            _ if damage.survives(rng) => lengths,
            _ => rng.below(lengths as u64 + 1) as usize,
        };
        let mut content = self.durable.clone();
        let mut length = self.durable.len();
        let mut pages = Vec::new();
        for (_, change) in &self.unflushed {
            match change {
                FileChange::Length(_) if lengths_left == 0 => {}
                FileChange::Length(new) => {
                    if *new < length {
                        content.truncate(*new);
                    }
                    (length, lengths_left) = (*new, lengths_left - 1);
                }
                FileChange::Page(offset, page) => {
                    pages.push(*offset);
                    for (index, block) in page.chunks(damage.block_bytes).enumerate() {
                        if damage.survives(rng) {
                            overwrite(&mut content, offset + index * damage.block_bytes, block);
                        }
                    }
                }
            }
        }
        if damage.garble && !pages.is_empty() {
            // In a log, the first page is the one that may also hold flushed data.
            let offset = if rng.one_in(2) { pages[0] } else { *rng.choose(&pages) };
            let noise: Vec<u8> = (0..PAGE_BYTES).map(|_| rng.below(256) as u8).collect();
            overwrite(&mut content, offset, &noise);
        }
        resize(&mut content, length);
        content
    }
}

/// Like [`Vec::resize`] with zeros, which is too slow for megabytes in a debug build.
fn resize(content: &mut Vec<u8>, length: usize) {
    content.truncate(length);
    content.extend_from_slice(&vec![0; length - content.len()]);
}

fn overwrite(content: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    let end = offset + bytes.len();
    resize(content, end.max(content.len()));
    content[offset..end].copy_from_slice(bytes);
}

fn change_entries(entries: &mut Entries, change: &DirectoryChange) {
    for (name, inode) in change {
        match inode {
            Some(inode) => entries.insert(name.clone(), *inode),
            None => entries.remove(name),
        };
    }
}

#[derive(Clone)]
enum Node {
    File(File),
    Directory(Directory),
}

#[derive(Clone)]
pub(super) struct Disk {
    /// The first is the root directory.
    nodes: Vec<Node>,
    /// Counts operations.
    clock: u64,
    /// The flushes in progress by thread: the inode, and the clock at the start.
    flushes: BTreeMap<u32, (Inode, u64)>,
}

impl Disk {
    /// A disk on which all of `image` is durable.
    pub(super) fn new(image: &Image) -> Self {
        let mut disk = Self { nodes: vec![Node::Directory(Directory::new())], clock: 0, flushes: BTreeMap::new() };
        for (path, content) in image {
            let file = |bytes: &Vec<u8>| File { cached: bytes.clone(), durable: bytes.clone(), unflushed: Vec::new() };
            disk.create(path, content.as_ref().map_or(Node::Directory(Directory::new()), |it| Node::File(file(it))));
        }
        (0..disk.nodes.len()).for_each(|inode| disk.end_flush(inode, u64::MAX, true));
        disk
    }

    pub(super) fn apply(&mut self, operation: &Operation) {
        self.clock += 1;
        let time = self.clock;
        match operation {
            Operation::CreateFile(path) if self.find(path).is_some() => {}
            Operation::CreateFile(path) => self.create(path, Node::File(File::new())),
            Operation::CreateDirectory(path) => self.create(path, Node::Directory(Directory::new())),
            Operation::Write { path, offset, bytes } => self.file(path).write(time, *offset, bytes),
            Operation::Truncate(path, length) => self.file(path).set_length(time, *length),
            Operation::Allocate(path, length) => self.file(path).grow(time, *length),
            Operation::Rename(from, to) => {
                let inode = Some(self.inode(from));
                if from.parent() == to.parent() {
                    self.change_directory(&[(from, None), (to, inode)]);
                } else {
                    self.change_directory(&[(from, None)]);
                    self.change_directory(&[(to, inode)]);
                }
            }
            Operation::Remove(path) => self.change_directory(&[(path, None)]),
            Operation::FlushStarted { path, thread } => drop(self.flushes.insert(*thread, (self.inode(path), time))),
            Operation::FlushEnded { thread, succeeded, .. } => {
                let (inode, started) = self.flushes.remove(thread).expect("a flush starts before it ends");
                self.end_flush(inode, started, *succeeded);
            }
        }
    }

    /// What a process reads while the power is on.
    pub(super) fn cached(&self) -> Image {
        self.image(&mut |node| match node {
            Node::File(file) => Content::File(file.cached.clone()),
            Node::Directory(directory) => Content::Directory(directory.cached.clone()),
        })
    }

    /// One of the states in which a power cut at this moment can leave the disk.
    pub(super) fn after_cut(&self, damage: Damage, rng: &mut SeededRng) -> Image {
        self.image(&mut |node| match node {
            Node::File(file) => Content::File(file.after_cut(damage, rng)),
            Node::Directory(directory) => {
                let mut entries = directory.durable.clone();
                for (_, change) in directory.unflushed.iter().filter(|_| damage.survives(rng)) {
                    change_entries(&mut entries, change);
                }
                Content::Directory(entries)
            }
        })
    }

    fn image(&self, read: &mut dyn FnMut(&Node) -> Content) -> Image {
        let (mut image, mut unvisited) = (Image::new(), vec![(PathBuf::new(), 0)]);
        while let Some((path, inode)) = unvisited.pop() {
            match read(&self.nodes[inode]) {
                Content::File(bytes) => image.insert(path, Some(bytes)),
                Content::Directory(entries) => {
                    unvisited.extend(entries.into_iter().map(|(name, inode)| (path.join(name), inode)));
                    image.insert(path, None)
                }
            };
        }
        image.remove(Path::new(""));
        image
    }

    fn end_flush(&mut self, inode: Inode, started: u64, succeeded: bool) {
        match (&mut self.nodes[inode], succeeded) {
            (Node::File(file), true) => file.flush(started),
            (Node::File(file), false) => {
                file.unflushed.retain(|(time, change)| *time > started || matches!(change, FileChange::Length(_)));
            }
            (Node::Directory(directory), true) => {
                directory.take_unflushed(started).for_each(|change| change_entries(&mut directory.durable, &change));
            }
            (Node::Directory(_), false) => {}
        }
    }

    fn create(&mut self, path: &Path, node: Node) {
        self.nodes.push(node);
        self.change_directory(&[(path, Some(self.nodes.len() - 1))]);
    }

    /// All paths are in the same directory.
    fn change_directory(&mut self, paths: &[(&Path, Option<Inode>)]) {
        let parent = self.inode(paths[0].0.parent().unwrap());
        let Node::Directory(directory) = &mut self.nodes[parent] else { panic!("{paths:?} is not in a directory") };
        let change = paths.iter().map(|(path, inode)| (path.file_name().unwrap().into(), *inode)).collect();
        change_entries(&mut directory.cached, &change);
        directory.unflushed.push((self.clock, change));
    }

    fn find(&self, path: &Path) -> Option<Inode> {
        path.iter().try_fold(0, |inode, name| match &self.nodes[inode] {
            Node::Directory(directory) => directory.cached.get(Path::new(name)).copied(),
            Node::File(_) => None,
        })
    }

    fn inode(&self, path: &Path) -> Inode {
        self.find(path).unwrap_or_else(|| panic!("the creation of {path:?} was not recorded"))
    }

    fn file(&mut self, path: &Path) -> &mut File {
        let inode = self.inode(path);
        let Node::File(file) = &mut self.nodes[inode] else { panic!("{path:?} is a directory") };
        file
    }
}

enum Content {
    File(Vec<u8>),
    Directory(Entries),
}

mod as_base64 {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(bytes))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        STANDARD.decode(String::deserialize(deserializer)?).map_err(D::Error::custom)
    }
}

mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const HALF: Damage = Damage { survival_percent: 50, ..Damage::ONLY_FLUSHED };

    fn write(path: &str, offset: usize, byte: u8, count: usize) -> Operation {
        Operation::Write { path: path.into(), offset, bytes: vec![byte; count] }
    }

    fn flush(path: &str, succeeded: bool) -> [Operation; 2] {
        [
            Operation::FlushStarted { path: path.into(), thread: 1 },
            Operation::FlushEnded { path: path.into(), thread: 1, succeeded },
        ]
    }

    fn apply(disk: &mut Disk, operations: impl IntoIterator<Item = Operation>) {
        operations.into_iter().for_each(|operation| disk.apply(&operation));
    }

    /// A disk with the file `f`, which is filled with ones.
    fn disk_with_file(length: usize) -> Disk {
        Disk::new(&[("f".into(), Some(vec![1; length]))].into())
    }

    /// The distinct results of `observe` over enough cuts to hit every possible one.
    fn outcomes<T: Ord>(disk: &Disk, damage: Damage, observe: impl Fn(&Image) -> T) -> Vec<T> {
        let mut rng = SeededRng::new("POWER_CUT_SEED");
        let all: BTreeSet<T> = (0..500).map(|_| observe(&disk.after_cut(damage, &mut rng))).collect();
        all.into_iter().collect()
    }

    fn file(image: &Image) -> &[u8] {
        image[Path::new("f")].as_ref().unwrap()
    }

    fn page_starts(image: &Image) -> Vec<u8> {
        file(image).chunks(PAGE_BYTES).map(|page| page[0]).collect()
    }

    fn names(image: &Image) -> String {
        image.keys().map(|path| path.to_str().unwrap()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn unflushed_blocks_survive_in_any_combination_and_flushed_ones_always() {
        let mut disk = disk_with_file(2 * PAGE_BYTES);
        disk.apply(&write("f", 0, 2, 2 * PAGE_BYTES));
        assert_eq!(outcomes(&disk, HALF, page_starts), [[1, 1], [1, 2], [2, 1], [2, 2]]);
        let is_torn = |image: &Image| file(image)[0] != file(image)[SECTOR_BYTES];
        assert_eq!(outcomes(&disk, HALF, is_torn), [false]);
        assert_eq!(outcomes(&disk, Damage { block_bytes: SECTOR_BYTES, ..HALF }, is_torn), [false, true]);
        apply(&mut disk, flush("f", true));
        assert_eq!(outcomes(&disk, HALF, page_starts), [[2, 2]]);
    }

    #[test]
    fn flush_does_not_cover_later_writes() {
        let mut disk = disk_with_file(2 * PAGE_BYTES);
        let [started, ended] = flush("f", true);
        apply(&mut disk, [write("f", 0, 2, 1), started, write("f", PAGE_BYTES, 2, 1), ended]);
        assert_eq!(outcomes(&disk, HALF, page_starts), [[2, 1], [2, 2]]);
    }

    #[test]
    fn file_length_survives_independently_of_data() {
        let mut disk = disk_with_file(PAGE_BYTES);
        disk.apply(&write("f", PAGE_BYTES, 2, 1));
        assert_eq!(outcomes(&disk, HALF, page_starts), [vec![1], vec![1, 0], vec![1, 2]]);
        apply(&mut disk, flush("f", true));
        disk.apply(&Operation::Truncate("f".into(), 0));
        assert_eq!(outcomes(&disk, HALF, page_starts), [vec![], vec![1, 2]]);
    }

    #[test]
    fn name_is_durable_only_after_a_directory_flush() {
        let mut disk = Disk::new(&Image::new());
        apply(&mut disk, [Operation::CreateDirectory("d".into()), Operation::CreateFile("d/a".into())]);
        apply(&mut disk, flush("d/a", true));
        assert_eq!(outcomes(&disk, HALF, names), ["", "d", "d d/a"]);
        apply(&mut disk, flush("d", true));
        assert_eq!(outcomes(&disk, HALF, names), ["", "d d/a"]);
        apply(&mut disk, flush("", true));
        disk.apply(&Operation::Rename("d/a".into(), "d/b".into()));
        assert_eq!(outcomes(&disk, HALF, names), ["d d/a", "d d/b"]);
        apply(&mut disk, flush("d", true));
        disk.apply(&Operation::Remove("d/b".into()));
        assert_eq!(outcomes(&disk, HALF, names), ["d", "d d/b"]);
    }

    #[test]
    fn failed_flush_loses_pages_until_they_are_rewritten() {
        let mut disk = disk_with_file(2 * PAGE_BYTES);
        disk.apply(&write("f", 0, 2, 2 * PAGE_BYTES));
        apply(&mut disk, flush("f", false));
        disk.apply(&write("f", PAGE_BYTES + 100, 3, 1));
        apply(&mut disk, flush("f", true));
        assert_eq!(page_starts(&disk.cached()), [2, 2]);
        assert_eq!(outcomes(&disk, HALF, page_starts), [[1, 2]]);
    }

    #[test]
    fn garbling_affects_only_pages_being_written() {
        let mut disk = disk_with_file(PAGE_BYTES + 100);
        disk.apply(&write("f", PAGE_BYTES + 100, 2, 1));
        let intact = |image: &Image| [0, PAGE_BYTES].map(|page| file(image)[page..page + 100] == [1; 100]);
        assert_eq!(outcomes(&disk, Damage { garble: true, ..HALF }, intact), [[true, false]]);
    }
}
