//go:build integration

package frameworks

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// python is the interpreter that Debian's packages are installed for.
const python = "/usr/bin/python3"

type framework struct {
	name string
	// commands prepares the driver and returns the command lines of its roles.
	commands func(tb testing.TB, concurrency int) (producer, worker []string)
	// pops is set if the workers pop their jobs, instead of moving them atomically.
	pops bool
	// processes is the number of worker processes in TestCrashes, if one would be too slow.
	processes int
	// restart is set if a worker recovers abandoned jobs when it starts, and otherwise only after minutes.
	restart bool
	// plain is set for a client that has no worker. Its producer increments a key instead of adding a job.
	plain bool
	// more names further jobs of TestFeatures.
	more []string
}

func roles(argv ...string) (producer, worker []string) {
	return slices.Concat(argv, []string{"produce"}), slices.Concat(argv, []string{"work"})
}

// current returns a command line that runs with a current release of Sidekiq, which it installs.
func current(tb testing.TB, argv ...string) []string {
	const wrapper = "../../.ci/frameworks"
	if text, err := exec.Command(wrapper, "true").CombinedOutput(); err != nil {
		tb.Fatalf("%s: %v\n%s", wrapper, err, text)
	}
	return append([]string{wrapper}, argv...)
}

func pythonDriver(file string) func(testing.TB, int) (producer, worker []string) {
	return func(tb testing.TB, _ int) (producer, worker []string) {
		return roles(pypi(tb, "python/"+file)...)
	}
}

func sidekiqDriver(concurrency int, ruby ...string) (producer, worker []string) {
	options := fmt.Sprintf("-S sidekiq --require ./sidekiq/driver.rb --concurrency %d -q high -q default -q low", concurrency)
	return slices.Concat(ruby, []string{"sidekiq/driver.rb"}), slices.Concat(ruby, strings.Fields(options))
}

// goDriver builds the driver of Asynq and of the Go clients.
func goDriver(tb testing.TB) string {
	binary := filepath.Join(tb.TempDir(), "asynq")
	output(tb, nil, "go", "build", "-C", "asynq", "-o", binary, ".")
	return binary
}

var frameworks = []framework{
	{name: "Sidekiq8", pops: true, commands: func(tb testing.TB, concurrency int) (producer, worker []string) {
		return sidekiqDriver(concurrency, current(tb, "ruby")...)
	}},
	// It has another client library, redis-rb 4.
	{name: "Sidekiq6", pops: true, commands: func(_ testing.TB, concurrency int) (producer, worker []string) {
		return sidekiqDriver(concurrency, "ruby")
	}},
	{name: "Celery", pops: true, restart: true, more: []string{"result"}, commands: pythonDriver("celery_driver.py")},
	// In the sample, starting more processes would take longer than the jobs.
	{name: "RQ", pops: true, processes: harness.Scale(2, crashConcurrency), commands: pythonDriver("rq_driver.py")},
	{name: "Asynq", restart: true, commands: func(tb testing.TB, _ int) (producer, worker []string) {
		return roles(goDriver(tb))
	}},
	{name: "BullMQ", more: []string{"flow", "workers"}, commands: func(tb testing.TB, _ int) (producer, worker []string) {
		harness.InstallPackages(tb, "bullmq")
		return roles("node", "bullmq/driver.js")
	}},
	{name: "Bull", commands: func(tb testing.TB, _ int) (producer, worker []string) {
		harness.InstallPackages(tb, "bullmq")
		return roles("node", "bullmq/bull.js")
	}},
}

// pypi returns the command that runs a script with the frameworks of python/requirements.txt.
func pypi(tb testing.TB, argv ...string) []string {
	return append([]string{filepath.Join(harness.PythonBin(tb, "test/frameworks/python"), "python"), "-B"}, argv...)
}

// The jobs of these drivers take no options, so they are not in frameworks.
var (
	huey     = framework{name: "Huey", pops: true, commands: pythonDriver("huey_driver.py")}
	djangoRQ = framework{name: "django-rq", pops: true, processes: harness.Scale(2, crashConcurrency), commands: pythonDriver("django_rq_driver.py")}
	redisson = framework{name: "Redisson", pops: true, commands: javaDriver("Redisson")}
)

// output runs a command to its end.
func output(tb testing.TB, env []string, argv ...string) string {
	tb.Helper()
	p := harness.StartProcess(tb, filepath.Join(tb.TempDir(), "log"), "", env, argv...)
	if code, err := p.WaitExit(2 * time.Minute); code != 0 || err != nil {
		tb.Fatalf("%s: exit code %d, %v\n%s", argv, code, err, p.Log())
	}
	return p.Log()
}

func url(address string, database int) string { return fmt.Sprintf("redis://%s/%d", address, database) }

// drivers is a producer and its workers, and what they have printed.
type drivers struct {
	t          *testing.T
	dir        string
	env        []string
	workerArgv []string
	producer   *harness.Process
	workers    []*harness.Process
	jobs       io.Writer

	log     *bufio.Reader
	partial string
	// events counts the lines of the protocol, and sequence has them in order. others are the remaining lines.
	events   map[string]int
	sequence []string
	others   []string
	// lastEvent is when the last event was read. starts counts the worker processes.
	lastEvent time.Time
	starts    int
	ready     bool
	// crashing is set if commands are expected to fail.
	crashing bool
}

// startDrivers starts the producer. superviseWorkers starts the workers.
func startDrivers(t *testing.T, f framework, producerURL, workerURL string, concurrency int, env ...string) *drivers {
	d := &drivers{t: t, dir: t.TempDir(), events: map[string]int{}, workers: make([]*harness.Process, 1)}
	d.env = append(env, "TMPDIR="+d.dir, "CONCURRENCY="+strconv.Itoa(concurrency))
	var producer []string
	producer, d.workerArgv = f.commands(t, concurrency)
	d.workerArgv = slices.Concat([]string{"env", "VALKEY_URL=" + workerURL}, d.workerArgv)

	pipe := filepath.Join(d.dir, "jobs")
	if err := syscall.Mkfifo(pipe, 0o600); err != nil {
		t.Fatal(err)
	}
	d.jobs = d.open(pipe, os.O_RDWR)
	d.log = bufio.NewReader(d.open(filepath.Join(d.dir, "log"), os.O_RDONLY|os.O_CREATE))
	d.producer = d.start(slices.Concat([]string{"sh", "-c", `exec "$@" <"$0"`, pipe, "env", "VALKEY_URL=" + producerURL}, producer))
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("last events: %q\nother output:\n%s", d.sequence[max(len(d.sequence)-20, 0):], strings.Join(d.others[max(len(d.others)-60, 0):], ""))
		}
	})
	return d
}

func (d *drivers) open(path string, flags int) *os.File {
	file, err := os.OpenFile(path, flags, 0o600)
	if err != nil {
		d.t.Fatal(err)
	}
	d.t.Cleanup(func() { file.Close() })
	return file
}

func (d *drivers) start(argv []string) *harness.Process {
	p := harness.StartProcess(d.t, filepath.Join(d.dir, "log"), "", d.env, argv...)
	d.t.Cleanup(func() { killGroup(p) })
	return p
}

// killGroup also ends a process's children, such as RQ's scheduler.
func killGroup(p *harness.Process) {
	if p.Alive() {
		syscall.Kill(-p.PID, syscall.SIGKILL)
	}
	p.Kill()
}

// superviseWorkers starts the workers that are not running, as a process manager would.
func (d *drivers) superviseWorkers() {
	for i, p := range d.workers {
		if p == nil || !p.Alive() {
			d.workers[i], d.ready = d.start(d.workerArgv), false
			d.starts++
		}
	}
}

func (d *drivers) killWorkers() {
	for _, p := range d.workers {
		killGroup(p)
	}
}

func (d *drivers) add(names ...string) {
	if _, err := fmt.Fprintln(d.jobs, strings.Join(names, "\n")); err != nil {
		d.t.Fatal(err)
	}
}

// read takes in what the drivers have printed.
func (d *drivers) read() {
	for {
		text, err := d.log.ReadString('\n')
		d.partial += text
		if err != nil {
			return
		}
		switch words := strings.Fields(d.partial); {
		case len(words) == 2 && slices.Contains([]string{"accepted", "ran", "failed", "ready"}, words[0]):
			event := strings.TrimSpace(d.partial)
			d.events[event]++
			d.sequence, d.lastEvent = append(d.sequence, event), time.Now()
			d.ready = d.ready || words[0] == "ready"
		default:
			d.others = append(d.others, d.partial)
			if strings.Contains(d.partial, "ERR ") && !strings.Contains(d.partial, "outcome unknown") && !d.crashing {
				d.t.Fatalf("a command failed: %s", d.partial)
			}
		}
		d.partial = ""
	}
}

// await waits until done returns true. It fails the test if there is no new event for a long time.
func (d *drivers) await(what string, done func() bool) {
	d.t.Helper()
	for finished := false; !finished; {
		distinct := len(d.events)
		harness.Until(d.t, 20*time.Second, what, func() error {
			d.read()
			if !d.producer.Alive() {
				d.t.Fatal("the producer has ended")
			}
			finished = done()
			if finished || len(d.events) > distinct {
				time.Sleep(10 * time.Millisecond) // Leaves the processor to the drivers.
				return nil
			}
			return fmt.Errorf("no progress after %d events", len(d.sequence))
		})
	}
}

// startValkey starts a real server that syncs every write, and returns its address.
func startValkey(tb testing.TB, args ...string) string {
	args = append([]string{"--appendonly", "yes", "--appendfsync", "always"}, args...)
	return redistest.StartProgram(tb, "valkey-server", args...).Addr()
}

func awaitInfo(tb testing.TB, address, want string) {
	harness.Until(tb, 20*time.Second, want, func() error {
		if info := ask(address, "INFO", "replication"); !strings.Contains(info, want) {
			return errors.New(info)
		}
		return nil
	})
}

// ask returns the reply to a command, or the text of an error.
func ask(address string, args ...string) string {
	text, err := exec.Command("redis-cli", append([]string{"-u", url(address, 0)}, args...)...).CombinedOutput()
	if err != nil {
		return fmt.Sprintf("%v: %s", err, text)
	}
	return strings.TrimSpace(string(text))
}
