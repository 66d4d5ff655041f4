//! The ELF objects that a process has mapped, and their build IDs. Only their headers are read here.

use object::elf::{ELF_NOTE_GNU, FileHeader64, NT_GNU_BUILD_ID};
use object::read::elf::{FileHeader, ProgramHeader};
use object::{Endianness, ReadCache};
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

/// The index of the program among the objects.
pub(super) const PROGRAM: usize = 0;

/// The program, a shared library or the vDSO.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Object {
    pub(super) build_id: Option<String>,
    pub(super) path: String,
}

/// The executable mappings of a process.
#[derive(Debug)]
pub(super) struct Map {
    pub(super) objects: Vec<Object>,
    mappings: Vec<Mapping>,
}

#[derive(Debug)]
struct Mapping {
    addresses: Range<u64>,
    file_offset: u64,
    object: usize,
}

impl Map {
    pub(super) fn of_this_process() -> io::Result<Self> {
        const MAPS: &str = "/proc/self/maps";
        let text =
            fs::read(MAPS).map_err(|error| io::Error::new(error.kind(), format!("{MAPS}: {error}")))?;
        let mut map = Self::parse(&String::from_utf8_lossy(&text), own_program as *const () as u64)
            .ok_or_else(|| io::Error::other(format!("{MAPS} does not list the program")))?;
        for (index, object) in map.objects.iter_mut().enumerate() {
            let path = if index == PROGRAM { own_program() } else { PathBuf::from(&object.path) };
            object.build_id = build_id(&path);
        }
        Ok(map)
    }

    /// Reads the format of `/proc/PID/maps`. The program is the object that contains `program_address`.
    pub(super) fn parse(text: &str, program_address: u64) -> Option<Self> {
        let mut lines: Vec<_> = text.lines().filter_map(executable_mapping).collect();
        let program = lines.iter().position(|(addresses, ..)| addresses.contains(&program_address))?;
        lines.swap(PROGRAM, program);
        let mut map = Self { objects: Vec::new(), mappings: Vec::new() };
        for (addresses, file_offset, path) in lines {
            let object = map.objects.iter().position(|object| object.path == path).unwrap_or_else(|| {
                map.objects.push(Object { build_id: None, path: path.to_owned() });
                map.objects.len() - 1
            });
            map.mappings.push(Mapping { addresses, file_offset, object });
        }
        Some(map)
    }

    /// The object and the file offset of a code address.
    pub(super) fn locate(&self, address: u64) -> Option<(usize, u64)> {
        let mapping = self.mappings.iter().find(|mapping| mapping.addresses.contains(&address))?;
        Some((mapping.object, address - mapping.addresses.start + mapping.file_offset))
    }
}

/// The addresses, file offset and path in `START-END PERMISSIONS OFFSET DEVICE INODE PATH`.
fn executable_mapping(line: &str) -> Option<(Range<u64>, u64, &str)> {
    let [range, permissions, offset, _, _, path] = line.splitn(6, ' ').collect::<Vec<_>>()[..] else {
        return None;
    };
    let hex = |text| u64::from_str_radix(text, 16).ok();
    let (start, end) = range.split_once('-')?;
    permissions.contains('x').then_some((hex(start)?..hex(end)?, hex(offset)?, path.trim()))
}

/// A path of the running program that stays valid if an upgrade replaces or deletes its file.
#[must_use]
pub fn own_program() -> PathBuf {
    let link = PathBuf::from("/proc/self/exe");
    if link.exists() { link } else { std::env::current_exe().unwrap_or(link) }
}

/// The GNU build ID of a 64-bit ELF file, in hexadecimal. Stripping a binary does not change it.
#[must_use]
pub fn build_id(path: &Path) -> Option<String> {
    // Opening a FIFO would block.
    let data = &ReadCache::new(path.is_file().then(|| File::open(path))?.ok()?);
    let header = FileHeader64::<Endianness>::parse(data).ok()?;
    let endian = header.endian().ok()?;
    let segments = header.program_headers(endian, data).ok()?;
    let mut notes =
        segments.iter().filter_map(|segment| segment.notes(endian, data).ok()?).flatten().flatten();
    let note = notes.find(|note| note.name() == ELF_NOTE_GNU && note.n_type(endian) == NT_GNU_BUILD_ID)?;
    Some(note.desc().iter().map(|byte| format!("{byte:02x}")).collect())
}
