//! The metrics of the process, under the names that all Prometheus clients use.

use std::fs;

use milena_metrics::{Exposition, Labels};
use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};

/// `started` is in seconds since 1970. Without `/proc`, memory, threads, open files and disk I/O are left out.
pub(super) fn collect(started: i64, out: &mut Exposition) {
    out.gauge("milena_build_info", "Milena's version.").sample(&Labels::new("version", env!("CARGO_PKG_VERSION")), 1);
    out.gauge("process_start_time_seconds", "Start time since 1970.").value(started);
    let cpu = clock_gettime(ClockId::ProcessCPUTime);
    out.counter("process_cpu_seconds_total", "User and system time.")
        .value(format!("{}.{:09}", cpu.tv_sec, cpu.tv_nsec));
    let status =
        ["/proc/self/status", "/proc/self/io"].map(|path| fs::read_to_string(path).unwrap_or_default()).concat();
    let field = |name: &str| status.split_once(name)?.1.split_whitespace().next()?.parse::<u64>().ok();
    for (name, help, value) in [
        ("process_resident_memory_bytes", "Resident memory.", field("VmRSS:").map(|kib| kib << 10)),
        ("process_threads", "Threads.", field("Threads:")),
        ("process_open_fds", "Open file descriptors.", open_files()),
        ("process_max_fds", "Limit on file descriptors.", getrlimit(Resource::Nofile).current),
        ("kafka_server_kafkaserver_linux_disk_read_bytes", "Bytes read from disks.", field("\nread_bytes:")),
        ("kafka_server_kafkaserver_linux_disk_write_bytes", "Bytes written to disks.", field("\nwrite_bytes:")),
    ] {
        value.into_iter().for_each(|value| out.gauge(name, help).value(value));
    }
}

/// Since Linux 6.2, the size of the directory is the count, which saves listing it.
fn open_files() -> Option<u64> {
    const DIR: &str = "/proc/self/fd";
    match fs::metadata(DIR).ok()?.len() {
        0 => Some(fs::read_dir(DIR).ok()?.count() as u64),
        count => Some(count),
    }
}
