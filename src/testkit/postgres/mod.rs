//! Temporary PostgreSQL server for tests, running in a temporary directory and listening on a Unix
//! socket there.
//!
//! The server stops when the [`Postgres`] value is dropped or the test process exits for any
//! reason.

mod data_directory;

use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::{MetadataExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use parking_lot::Mutex;

/// A temporary PostgreSQL server for tests.
///
/// Users connect without a password, except for members of the role `guarded`, which must
/// authenticate on the Unix socket.
///
/// ```no_run
/// # async fn test() -> Result<(), Box<dyn std::error::Error>> {
/// use tellwire::testkit::Postgres;
///
/// let Some(server) = Postgres::start()? else { return Ok(()) };
/// let url = server.database()?;           // a new database, for `Store::connect`
/// server.run(&url, "CREATE TABLE bills (cents bigint)")?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Postgres {
    bin_dir: PathBuf,
    dir: PathBuf,
    /// The user and group IDs of the server's processes. Set if the tests run as root, because
    /// PostgreSQL refuses to run as root.
    user: Option<ServerUser>,
    supervisor: Mutex<Supervisor>,
    /// The port number, which is part of the socket's file name.
    port: u16,
    databases: AtomicU32,
}

/// The account under which the server's processes run.
#[derive(Debug, Clone, Copy)]
struct ServerUser {
    uid: u32,
    gid: u32,
}

/// A shell process that starts and stops the server, and runs until its standard input is closed.
#[derive(Debug)]
struct Supervisor {
    child: Child,
    stdin: Option<ChildStdin>,
    stdout: BufReader<ChildStdout>,
}

impl Postgres {
    /// Starts a server, which blocks for a few seconds. If PostgreSQL is not installed, prints that
    /// the test is skipped, and returns `None`.
    ///
    /// Searches for `postgres` in `PATH` and in Debian's installation directories. Set the
    /// environment variable `TELLWIRE_POSTGRES` to use the programs in another directory.
    ///
    /// Most of the time goes into `initdb`. If `TELLWIRE_POSTGRES_CACHE` names a directory, such as
    /// one under `target`, the first server keeps the result of `initdb` there, and later servers
    /// start from a copy. Those servers have the same system identifier.
    ///
    /// # Errors
    /// Returns an error if the server fails to start, or if the directory in `TELLWIRE_POSTGRES`
    /// lacks the programs.
    pub fn start() -> io::Result<Option<Self>> {
        Self::start_with(&[])
    }

    /// Starts a server with additional settings, such as `fsync=on`. By default, the test server
    /// runs with fsync disabled.
    ///
    /// # Errors
    /// Returns the same errors as [`start`](Self::start).
    pub fn start_with(settings: &[&str]) -> io::Result<Option<Self>> {
        let Some(bin_dir) = find_bin_dir()? else {
            super::report_skipped("PostgreSQL is not installed");
            return Ok(None);
        };
        let name = format!("tellwire-{:08x}", fastrand::u32(..));
        let dir = env::temp_dir().join(name);
        fs::create_dir(&dir)?;
        // The owner of the new directory shows whether this process runs as root.
        let is_root = fs::metadata(&dir)?.uid() == 0;
        let user = if is_root { server_user() } else { None };
        if let Some(ServerUser { uid, gid }) = user {
            chown(&dir, Some(uid), Some(gid))?;
        }
        let cache = env::var_os(CACHE_VAR).filter(|path| !path.is_empty()).map(PathBuf::from);
        let initialized = data_directory::create(&bin_dir, &dir, user, cache.as_deref());
        initialized
            .and_then(|()| Self::launch(bin_dir, &dir, user, settings))
            .map(Some)
            .inspect_err(|_| {
                drop(fs::remove_dir_all(&dir));
            })
    }

    fn launch(
        bin_dir: PathBuf,
        dir: &Path,
        user: Option<ServerUser>,
        settings: &[&str],
    ) -> io::Result<Self> {
        // Members of the role `guarded` need a password. All other users are trusted.
        let rules = "local all +guarded scram-sha-256\nlocal all all trust\n\
                     host all all 127.0.0.1/32 trust\n";
        fs::write(dir.join("data/pg_hba.conf"), rules)?;
        let mut supervisor = as_user(Path::new("/bin/sh"), user);
        supervisor.current_dir(dir).args(["-c", SUPERVISOR_SCRIPT, "supervisor"]);
        supervisor.arg(bin_dir.join("postgres")).arg(dir);
        supervisor.args(settings.iter().flat_map(|setting| ["-c", setting]));
        // Use a separate process group: Ctrl-C ends only the test, whose exit then stops the
        // server.
        supervisor.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
        let mut child = supervisor.spawn()?;
        let no_pipes = || io::Error::other("the shell has no pipes");
        let stdout = BufReader::new(child.stdout.take().ok_or_else(no_pipes)?);
        let supervisor = Supervisor { stdin: child.stdin.take(), child, stdout };
        let dir = dir.to_owned();
        let databases = AtomicU32::new(0);
        let port = settings.iter().find_map(|setting| setting.strip_prefix("port="));
        let port = port.map_or(Ok(PORT), str::parse).map_err(io::Error::other)?;
        let server =
            Self { bin_dir, dir, user, supervisor: Mutex::new(supervisor), port, databases };
        server.start_again()?;
        Ok(server)
    }

    /// Creates a new database and returns its URL.
    ///
    /// # Errors
    /// Returns an error if the server fails to create the database.
    pub fn database(&self) -> io::Result<String> {
        let name = format!("test{}", self.databases.fetch_add(1, Ordering::Relaxed));
        self.run(&self.url("postgres", "postgres"), &format!("CREATE DATABASE {name}"))?;
        Ok(self.url("postgres", &name))
    }

    /// Returns the connection URL for a user and a database. To include a password, pass `user` as
    /// `name:password`.
    #[must_use]
    pub fn url(&self, user: &str, database: &str) -> String {
        let dir = self.dir.to_string_lossy().replace('/', "%2F");
        // Without a port in the URL, `PGPORT` would apply.
        format!("postgres://{user}@{dir}:{}/{database}", self.port)
    }

    /// Returns the path of the server's Unix socket.
    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.dir.join(format!(".s.PGSQL.{}", self.port))
    }

    /// Executes SQL and returns the output, with a line per row and `|` between columns.
    ///
    /// # Errors
    /// Returns an error with the server's message if the SQL fails.
    pub fn run(&self, url: &str, sql: &str) -> io::Result<String> {
        let mut psql = as_user(&self.bin_dir.join("psql"), self.user);
        psql.args(["-X", "-q", "-A", "-t", "-v", "ON_ERROR_STOP=1", "-c", sql, url]);
        Ok(run(psql.current_dir(&self.dir))?.trim_end().to_owned())
    }

    /// Ends the server without a checkpoint to simulate a crash, and waits until all its sessions
    /// have ended.
    ///
    /// # Errors
    /// Returns an error if the shell process that controls the server has exited.
    pub fn crash(&self) -> io::Result<()> {
        self.supervisor.lock().send("crash")
    }

    /// Restarts the server and waits until the server answers queries.
    ///
    /// # Errors
    /// Returns an error if the server does not answer within 60 s.
    pub fn start_again(&self) -> io::Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        let url = self.url("postgres", "postgres");
        self.supervisor.lock().send("start")?;
        loop {
            match self.run(&url, "SELECT 1") {
                Ok(_) => return Ok(()),
                Err(error) if Instant::now() > deadline => return Err(error),
                Err(_) => thread::sleep(POLL_INTERVAL),
            }
        }
    }
}

impl Supervisor {
    fn send(&mut self, command: &str) -> io::Result<()> {
        let Some(stdin) = &mut self.stdin else { return Err(io::ErrorKind::BrokenPipe.into()) };
        writeln!(stdin, "{command}")?;
        let mut reply = String::new();
        match self.stdout.read_line(&mut reply)? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        // Closing the shell's input makes the shell stop the server and remove the directory.
        self.stdin = None;
        drop(self.child.wait());
    }
}

/// Returns the directory of the PostgreSQL programs. Prefers the newest version among Debian's
/// installations.
fn find_bin_dir() -> io::Result<Option<PathBuf>> {
    let has_programs = |dir: &PathBuf| {
        ["postgres", "initdb", "psql"].iter().all(|program| dir.join(program).is_file())
    };
    if let Some(dir) = env::var_os(BIN_DIR_VAR).map(PathBuf::from) {
        let missing = || {
            let message = format!(
                "{BIN_DIR_VAR}: {} does not contain postgres, initdb or psql",
                dir.display()
            );
            io::Error::new(io::ErrorKind::NotFound, message)
        };
        return if has_programs(&dir) { Ok(Some(dir)) } else { Err(missing()) };
    }
    let path = env::var_os("PATH").unwrap_or_default();
    let mut debian_dirs: Vec<_> = fs::read_dir("/usr/lib/postgresql")
        .into_iter()
        .flatten()
        .filter_map(|version| Some(version.ok()?.path().join("bin")))
        .collect();
    debian_dirs.sort_by_key(|dir| {
        let version = dir.parent().and_then(Path::file_name).map(|name| name.to_string_lossy());
        std::cmp::Reverse(version.and_then(|version| version.parse::<u32>().ok()))
    });
    let mut dirs = env::split_paths(&path).chain(debian_dirs);
    Ok(dirs.find(has_programs))
}

/// Returns the user and group IDs of the `postgres` user that Debian creates, falling back to the
/// `nobody` user.
fn server_user() -> Option<ServerUser> {
    let users = fs::read_to_string("/etc/passwd").ok()?;
    let ids = |name: &str| {
        let mut fields =
            users.lines().find(|line| line.split(':').next() == Some(name))?.split(':');
        let uid = fields.nth(2)?.parse().ok()?;
        let gid = fields.next()?.parse().ok()?;
        Some(ServerUser { uid, gid })
    };
    ids("postgres").or_else(|| ids("nobody"))
}

fn as_user(program: &Path, user: Option<ServerUser>) -> Command {
    let mut command = Command::new(program);
    if let Some(ServerUser { uid, gid }) = user {
        command.uid(uid).gid(gid);
    }
    // Inherited `PG*` variables would point to the machine's own server.
    for (name, _) in env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("PG")) {
        command.env_remove(name);
    }
    command
}

fn run(command: &mut Command) -> io::Result<String> {
    let output = command.stdin(Stdio::null()).output()?;
    if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    } else {
        Err(io::Error::other(String::from_utf8_lossy(&output.stderr).into_owned()))
    }
}

/// The environment variable that specifies the directory of the PostgreSQL programs.
const BIN_DIR_VAR: &str = "TELLWIRE_POSTGRES";
/// The environment variable that specifies the directory for initialized data directories.
const CACHE_VAR: &str = "TELLWIRE_POSTGRES_CACHE";
/// A shell script that executes `start` and `crash` commands from standard input. At the end of
/// input, the script stops the server and removes its directory.
///
/// `SIGQUIT` makes the server end its sessions before it exits. After `SIGKILL`, a session could
/// still answer a query.
const SUPERVISOR_SCRIPT: &str = r#"
    trap '' INT TERM HUP
    program=$1 dir=$2 server=
    shift 2
    crash() { [ -z "$server" ] || { kill -QUIT "$server"; wait "$server"; } 2>/dev/null; server=; }
    while read -r request; do
        case $request,$server in
        start,)
            "$program" -D data -k "$dir" -c listen_addresses= -c fsync=off \
                -c max_connections=200 -c shared_buffers=32MB \
                -c password_encryption=scram-sha-256 "$@" >>log 2>&1 </dev/null &
            server=$! ;;
        crash,*) crash ;;
        esac
        echo done
    done
    crash
    cd / && rm -rf "$dir"
"#;
/// The default PostgreSQL port.
const PORT: u16 = 5_432;
const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
