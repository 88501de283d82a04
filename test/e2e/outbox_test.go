package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

const (
	outboxTests      = "clients/outbox"
	outboxJavaScript = "exec node program.js "
	outboxPython     = "exec python -m outbox_program "
)

// startOutbox creates the table of docs/transactions.md, and returns the environment of the programs in outboxTests.
func startOutbox(tb testing.TB, cluster *harness.Cluster) (db *postgres, env []string) {
	harness.InstallPackages(tb, "clients")
	root, _ := filepath.Abs("../..")
	page, err := os.ReadFile(root + "/docs/transactions.md")
	if err != nil {
		tb.Fatal(err)
	}
	db = startPostgres(tb)
	db.query(fencedBlocks(string(page), "sql")[0])
	db.query("ALTER TABLE tercet_queue.tercet_outbox SET SCHEMA public") // where the tests' own queries find it
	followers, leader := cluster.Followers()
	urls := []string{leader.URL()}
	for _, n := range followers {
		urls = append(urls, n.URL())
	}
	return db, []string{
		"PATH=" + harness.PythonBin(tb, "test/python") + ":" + os.Getenv("PATH"), "PYTHONDONTWRITEBYTECODE=1",
		"PYTHONPATH=" + root + "/clients/python/src:" + root + "/test/python", "DATABASE_URL=" + db.URL,
		"TERCET_URL=" + strings.Join(urls, ","), fmt.Sprint("FREE_PORT=", harness.FreePorts(tb, 1)),
	}
}

func fencedBlocks(page, language string) (blocks []string) {
	for _, match := range regexp.MustCompile("(?s)```"+language+"\n(.*?)\n```").FindAllStringSubmatch(page, -1) {
		blocks = append(blocks, match[1])
	}
	return blocks
}

func newOutboxProject(t *testing.T, nodes int) (project, *postgres, *harness.Cluster) {
	beside(t)
	cluster := harness.Start(t, harness.Options{Nodes: nodes})
	db, env := startOutbox(t, cluster)
	return newProject(t, outboxTests, nil).with(env...), db, cluster
}

func TestOutboxDrivers(t *testing.T) {
	testenv.Integration(t)
	p, db, _ := newOutboxProject(t, 1)
	for _, program := range []string{outboxJavaScript, outboxPython} {
		if schema := p.run(program + "migration"); schema != fencedBlocks(repositoryFile(t, "docs/transactions.md"), "sql")[0] {
			t.Errorf("%s: the page has another table than\n%s", program, schema)
		}
	}
	for _, url := range []string{db.URL, db.pooledURL} {
		p = p.with("DATABASE_URL=" + url)
		p.nodeTest("insert.test.js")
		p.run("python -m unittest test_outbox")
	}
}

// TestJavaScriptOptions checks each way to send against each option. One of the ways is the outbox.
//
//tier:processes
func TestJavaScriptOptions(t *testing.T) {
	testenv.Integration(t)
	p, _, _ := newOutboxProject(t, 1)
	p.nodeTest("options.test.js")
}

func TestPythonOptions(t *testing.T) {
	testenv.Integration(t)
	p, _, _ := newOutboxProject(t, 1)
	p.run("python -m unittest test_options")
}

func TestPythonMigrations(t *testing.T) {
	testenv.Integration(t)
	p, _, _ := newOutboxProject(t, 1)
	p.run("python -m unittest test_migrations")
}

// TestOutboxDatabase is the quick case: both languages find the table, and spare the application's transactions.
//
//tier:processes
func TestOutboxDatabase(t *testing.T) {
	testenv.Integration(t)
	p, _, _ := newOutboxProject(t, 1)
	compileClientModules(t)
	p.nodeTest("database.test.js")
}

// TestOutboxLibraries runs the outbox on each of JavaScript's database libraries, and checks their types.
func TestOutboxLibraries(t *testing.T) {
	testenv.Integration(t)
	outbox, db, _ := newOutboxProject(t, 1)
	harness.InstallPackages(t, javaScriptClient)
	harness.InstallPackages(t, "orms")
	harness.InstallPackages(t, "orms/drizzle1")
	db.query("DROP SCHEMA tercet_queue; DROP TABLE tercet_outbox")
	p := newProject(t, "orms", nil).with(outbox.env...).with("TSC=" + absolute(t, javaScriptClient+"/node_modules/.bin/tsc"))
	p.run("npm run --silent generate", `"$TSC" --noEmit --strict --skipLibCheck --module nodenext types.ts`)
	p.nodeTest("libraries.test.js migrations.test.js")
	p.with("DATABASE_URL="+db.pooledURL, "POOLED=1").nodeTest("libraries.test.js")
}

func TestOutboxRelays(t *testing.T) {
	testenv.Integration(t)
	beside(t)
	for _, language := range []string{"JavaScript", "Python"} {
		t.Run(language, func(t *testing.T) {
			p, db, _ := newOutboxProject(t, 1)
			p.with("RELAY="+language, "DATABASE_URL="+db.pooledURL).nodeTest("relay.test.js")
		})
	}
}

// TestOutboxPage runs the examples of docs/transactions.md with the clients that `tercet init` copies.
func TestOutboxPage(t *testing.T) {
	testenv.Integration(t)
	p, db, _ := newOutboxProject(t, 1)
	harness.InstallPackages(t, javaScriptClient)
	p.with("TSC=" + absolute(t, javaScriptClient+"/node_modules/.bin/tsc")).run(`"$TSC" --noEmit --strict --skipLibCheck --module nodenext types.ts`)
	db.query("CREATE TABLE orders (id int); ALTER TABLE tercet_outbox SET SCHEMA tercet_queue")
	page := repositoryFile(t, "docs/transactions.md")
	js, python := fencedBlocks(page, "js"), fencedBlocks(page, "python")
	for command, files := range map[string]map[string]string{
		"node %s.js":      {"package.json": `{"type": "module"}`, "shop.js": js[0], "relay.js": js[1]},
		"python -u %s.py": {"requirements.txt": "", "shop.py": python[0], "relay.py": python[1]},
	} {
		app := newProject(t, directoryBeside(t, "clients", "outbox"), files)
		app.run("tercet init")
		app = app.with(p.env...).with("PYTHONPATH=")
		app.run(fmt.Sprintf(command, "shop"))
		worker := app.start("exec " + fmt.Sprintf(command, "relay"))
		app.await(worker, "order 1001, message")
		app.terminate(worker)
	}
}

// TestOutboxLedger checks that the topic has each committed entry of a ledger once, and nothing else. The writers overlap their
// transactions, and roll some back.
func TestOutboxLedger(t *testing.T) {
	testenv.Integration(t)
	p, db, cluster := newOutboxProject(t, 3)
	db.query("CREATE TABLE ledger (id text PRIMARY KEY, at timestamptz DEFAULT clock_timestamp())")
	pooled := p.with("DATABASE_URL=" + db.pooledURL)
	writers := []*harness.Process{p.start(outboxJavaScript + "write"), pooled.start(outboxPython + "write")}
	commitFor := func(d time.Duration) {
		end := db.query(fmt.Sprintf("SELECT now() + '%f s'", d.Seconds()))
		db.until("count(DISTINCT left(id, 2)) = 2 FROM ledger WHERE at > '" + end + "'")
	}
	catchUp := func() {
		commitFor(300 * time.Millisecond)
		db.until("count(*) = 0 FROM tercet_outbox WHERE created_at < '" + db.query("SELECT now()") + "'")
	}

	// While the table `stall` has a row, a relay stops between its send and its commit.
	db.query(`CREATE TABLE stall (); CREATE FUNCTION stall() RETURNS trigger LANGUAGE plpgsql AS
		'BEGIN WHILE EXISTS (SELECT FROM stall) LOOP PERFORM pg_sleep(0.05); END LOOP; RETURN NULL; END';
		CREATE TRIGGER stall BEFORE DELETE ON tercet_outbox EXECUTE FUNCTION stall()`)
	afterASend := func(fault func()) {
		catchUp()
		db.query("INSERT INTO stall DEFAULT VALUES")
		db.until("count(*) > 0 FROM pg_stat_activity WHERE wait_event = 'PgSleep'")
		fault()
		db.query("DELETE FROM stall")
	}
	for _, via := range []project{p, pooled} {
		for _, program := range []string{outboxJavaScript, outboxPython} {
			relay := via.start(program + "relay")
			afterASend(func() { db.Crash(); db.Start() })
			afterASend(relay.Kill)
		}
	}

	relays := []*harness.Process{pooled.start(outboxJavaScript + "relay"), p.start(outboxPython + "relay")}
	catchUp()
	followers, leader := cluster.Followers()
	leader.Kill()
	followers[0].Kill()
	commitFor(time.Minute)
	leader.Start()
	followers[0].Start()
	catchUp()
	for _, writer := range writers {
		writer.Kill()
	}
	db.query("BEGIN; LOCK ledger; COMMIT") // waits for the writers' last transactions
	db.until("count(*) = 0 FROM tercet_outbox")
	for _, relay := range relays {
		p.terminate(relay)
	}

	want := strings.Fields(db.query("SELECT id FROM ledger"))
	got := strings.Fields(p.with("TERCET_URL=" + cluster.Leader().URL()).run(outboxJavaScript + "read"))
	slices.Sort(want)
	slices.Sort(got)
	t.Logf("the ledger has %d entries, and the topic %d messages", len(want), len(got))
	if !slices.Equal(got, want) {
		t.Error("they differ")
	}
}

// BenchmarkOutbox logs the figures of clients/outbox/bench.js. Run it with -benchtime 1x.
func BenchmarkOutbox(b *testing.B) {
	cluster := harness.Start(b, harness.Options{Nodes: 3})
	_, env := startOutbox(b, cluster)
	for b.Loop() {
		bench := exec.CommandContext(b.Context(), "node", outboxTests+"/bench.js")
		bench.Env = slices.Concat(harness.Environment(), env, []string{"TERCET_URL=" + cluster.Leader().URL()})
		out, err := bench.CombinedOutput()
		b.Logf("\n%s", out)
		if err != nil {
			b.Fatal(err)
		}
	}
}
