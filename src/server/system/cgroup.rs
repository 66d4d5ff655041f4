//! Finds the memory limit that cgroups, version 1 or 2, impose on this process.

use std::fs;
use std::path::{Path, PathBuf};

/// A memory limit and the file that sets it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct MemoryLimit {
    pub(crate) bytes: u64,
    pub(crate) file: PathBuf,
}

/// The lowest limit of this process's cgroup and its visible ancestors. `root` is `/`, except in tests.
pub(crate) fn memory_limit(root: &Path) -> Option<MemoryLimit> {
    let read =
        |path| fs::read(root.join(path)).ok().map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    let (groups, mounts) = (read("proc/self/cgroup")?, read("proc/self/mountinfo")?);
    let files = mounts.lines().filter_map(|mount| limit_files(root, mount, &groups)).flatten();
    // "max" means no limit, and does not parse.
    let limit =
        |file| Some(MemoryLimit { bytes: fs::read_to_string(&file).ok()?.trim().parse().ok()?, file });
    files.filter_map(limit).min_by_key(|limit| limit.bytes)
}

/// The files that may limit this process, if this line of `mountinfo` describes a memory hierarchy.
fn limit_files(root: &Path, mount: &str, groups: &str) -> Option<Vec<PathBuf>> {
    let has_memory = |list: &str| list.split(',').any(|name| name == "memory");
    let (paths, filesystem) = mount.split_once(" - ")?;
    let (is_v2, names) = match filesystem.split(' ').collect::<Vec<_>>()[..] {
        ["cgroup2", ..] => (true, &["memory.max", "memory.high"][..]),
        ["cgroup", _, options] if has_memory(options) => (false, &["memory.limit_in_bytes"][..]),
        _ => return None,
    };
    let group = groups.lines().find_map(|line| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        (if is_v2 { controllers.is_empty() } else { has_memory(controllers) }).then_some(group)
    })?;
    // `mountinfo` escapes spaces, and the backslashes in systemd's unit names.
    let mut paths = paths.split(' ').skip(3).map(|path| path.replace("\\040", " ").replace("\\134", "\\"));
    let (mounted_group, mount_point) = (paths.next()?, paths.next()?);
    let top = root.join(mount_point.trim_start_matches('/'));
    // A container may have only its own subtree mounted. A group outside the cgroup namespace is not visible.
    let below = Path::new(group).strip_prefix(mounted_group).ok().filter(|below| !below.starts_with(".."))?;
    let directories = below.ancestors().map(|group| top.join(group));
    Some(directories.flat_map(|directory| names.iter().map(move |name| directory.join(name))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const V2: &str = "30 24 0:26 / /cg rw shared:4 - cgroup2 cgroup2 rw\n";
    const V1: &str =
        "31 24 0:27 / /cpu rw - cgroup cgroup rw,cpu\n32 24 0:28 / /mem rw - cgroup cgroup rw,memory\n";

    fn check(groups: &str, mounts: &str, files: &[(&str, &str)]) -> String {
        let root = tempfile::tempdir().expect("a directory");
        for (path, text) in
            [("proc/self/cgroup", groups), ("proc/self/mountinfo", mounts)].iter().chain(files)
        {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().expect("it is below the root")).expect("a directory");
            fs::write(path, format!("{text}\n")).expect("a file");
        }
        memory_limit(root.path()).map_or("none".to_owned(), |MemoryLimit { bytes, file }| {
            format!("{bytes} {}", file.strip_prefix(root.path()).expect("it is below the root").display())
        })
    }

    #[test]
    fn the_lowest_limit_of_the_group_and_its_ancestors_counts() {
        let files = [("cg/a/b/memory.max", "max"), ("cg/a/memory.max", "7"), ("cg/c/memory.max", "5")];
        assert_eq!(check("0::/a/b", V2, &files), "7 cg/a/memory.max");
        assert_eq!(check("0::/", V2, &[("cg/memory.max", "9"), ("cg/memory.high", "8")]), "8 cg/memory.high");
        let files =
            [("mem/a/b/memory.limit_in_bytes", "9223372036854771712"), ("mem/a/memory.limit_in_bytes", "7")];
        let hybrid = format!("{V1}{V2}");
        assert_eq!(check("3:cpu:/c\n2:memory:/a/b\n0::/", &hybrid, &files), "7 mem/a/memory.limit_in_bytes");
    }

    #[test]
    fn a_container_may_see_only_its_own_subtree() {
        let mounts = "32 24 0:28 /docker/a\\134x2db /mem ro - cgroup cgroup rw,memory";
        let files = [("mem/memory.limit_in_bytes", "7")];
        assert_eq!(check("2:memory:/docker/a\\x2db", mounts, &files), "7 mem/memory.limit_in_bytes");
        assert_eq!(check("0::/../other", V2, &[("cg/memory.max", "7")]), "none");
    }

    #[test]
    fn missing_or_malformed_files_mean_no_limit() {
        assert_eq!(check("0::/a", V2, &[("cg/a/memory.max", "max")]), "none");
        assert_eq!(check("garbage", "1 - cgroup2\n - \n", &[]), "none");
    }
}
