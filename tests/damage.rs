//! Damaged files, failing disks and tasks that die.
