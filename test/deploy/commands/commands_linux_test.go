//go:build integration

package commands

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"tercet.dev/tercet/test/harness"
)

const (
	asApplication = " --context prod --token-file prod/app.token"
	restore       = "tercet cluster restore prod $Q4 $Q5 $Q6"
	confirmed     = restore + " --old-hosts-gone"
)

//tier:processes
func TestFiveCommandsAndRestore(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	o.found("")
	o.run("tercet send orders kept" + asApplication + "\ncp host2/backup.token lost.token")
	o.run("sh host1.daily", "created backup")
	o.run("tercet send orders lost" + asApplication)

	o.nodes[1].Kill()
	o.nodes[2].Kill()
	o.fails(confirmed, "still runs at")
	o.nodes[3].Kill()
	o.fails(restore, "--old-hosts-gone")
	o.run("test ! -e prod/n1.bundle")
	o.run(confirmed, "picks the newest backup")
	o.run(`test "$(grep -l AGE-SECRET-KEY prod/*.bundle)" = prod/n1.bundle`)
	o.fails("tercet setup --dir host4 <prod/n1.bundle", "holds the backups' key")
	o.fails(setup(1, "n1"), "holds data of another n1")

	o.setUp(5, "n2")
	o.setUp(4, "n1", "n1 has restored backup", "minutes old")
	o.await("tercet topic list --server https://$Q4:7300 --ca prod/ca.pem --token-file prod/admin.token")
	o.run(confirmed+"\n"+setup(4, "n1"), "n1 has restored backup")
	o.fails("tercet cluster restore prod $Q1 $Q5 $Q6 --old-hosts-gone", "still runs at")
	o.setUp(6, "n3")
	o.await(`grep "has no backup yet" <(tercet cluster finish prod --wait 0s 2>&1)`)
	o.run("sh host4.daily", "created backup")
	o.run("tercet cluster finish prod", "The cluster is ready", "revoke again")

	if out := o.run("tercet receive orders --group g --max 2 --wait 0s"+asApplication, "kept"); strings.Contains(out, "lost") {
		t.Error("the restored cluster has a message from after its backup")
	}
	o.run("tercet send orders new --durability all" + asApplication)
	o.fails("tercet topic list --context prod --token-file lost.token", "no valid token")
	o.run(`test -z "$(grep -rlE 'AGE-SECRET-KEY|tercet-found-' host? host?.log)$(ls prod | grep -E 'bundle|pending' || true)"`)
	o.run("sh host5.daily && sh host6.daily", "skipped")
	o.run("tercet doctor --context prod", "ok    backup", "ok    quorum")
	o.fails(confirmed, "still runs at")
}

func TestInterruptedRestoreContinues(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	o.found("")
	o.run("tercet topic create first --context prod\nsh host1.daily\ntercet topic create second --context prod")
	o.backUp(1)
	o.run("cp -r prod stale\ntercet cluster change prod --new-backup-key")
	ids := strings.Fields(o.run("ls backups/backups | sed 's/.json$//'"))
	for i := 1; i <= 3; i++ {
		o.nodes[i].Kill()
	}

	o.run("mv prod/backup.key safe.key")
	o.fails(confirmed, "--identity")
	o.run("head -n 1 safe.key >new.key\n" + confirmed + " --identity new.key")
	o.fails(setup(4, "n1"), "is encrypted to")
	o.run("mv safe.key prod/backup.key\n" + confirmed + " --id " + ids[0])

	// An interruption leaves a part of the copy, or a complete copy of which some entries have moved.
	o.run("mkdir -p host4/data/restoring/data/engine\n"+setup(4, "n1"), "restoring backup "+ids[0])
	out := o.run("cd host4/data; mkdir -p restoring/data; mv wal node.json restoring/data; cd ../..\n" + setup(4, "n1"))
	if strings.Contains(out, "restoring backup") {
		t.Error("a complete copy was not used")
	}
	o.fails(confirmed+" --id "+ids[1]+"\n"+setup(4, "n1"), "this host has restored "+ids[0])
	o.run(confirmed + " --id " + ids[0])
	o.setUp(4, "n1")
	const list = "tercet topic list --server https://$Q4:7300 --ca prod/ca.pem --token-file prod/admin.token"
	o.await(list)
	if out := o.run(list, "first"); strings.Contains(out, "second") {
		t.Error("--id was ignored")
	}

	// The same generation from another copy of the directory is another restore.
	o.nodes[4].Kill()
	o.fails(`tercet cluster restore stale $Q4 $Q5 $Q6 --old-hosts-gone
		cat stale/n1.bundle | tercet setup --dir host4`, "holds data of another n1")
}

// The first bundle exists until `finish`, and must not restore a second cluster beside the other two nodes.
func TestRestoringNodeIsLostBeforeFinish(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	o.found("")
	o.run("tercet send orders kept" + asApplication + "\nsh host1.daily")
	for i := 1; i <= 3; i++ {
		o.nodes[i].Kill()
	}
	o.run(confirmed)
	for i := 1; i <= 3; i++ {
		o.setUp(3+i, fmt.Sprint("n", i))
	}
	// With a copy of the directory, so that the bundles stay.
	o.run("mkdir copy; cp -r prod copy")
	o.await(`grep "has no backup yet" <(tercet cluster finish copy/prod --wait 0s 2>&1)`)
	o.nodes[4].Kill()
	o.run("rm -r host1 host4")

	o.fails(setup(4, "n1"), "the restored cluster already runs at", "tercet cluster replace n1")
	o.fails("tercet cluster restore prod $Q1 $Q5 $Q6 --old-hosts-gone", "still runs at")

	o.run("tercet cluster replace n1 --dir prod")
	o.setUp(4, "n1")
	o.await("sh host5.daily")
	o.run("tercet cluster finish prod", "The cluster is ready")
	o.run("tercet receive orders --group g --wait 0s"+asApplication, "kept")
	o.run("sh host4.daily", "skipped")
}

//tier:processes
func TestChangeAndReplace(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	plain := o.env
	o.env = append(slices.Clip(plain), "TERCET_DROP_HEADER=X-Session,X-Corp-*", "TERCET_PUSH_ALLOW=127.0.0.0/8")
	o.found("--backup-keep 2")
	o.env = plain
	o.run("sed -i 's/KEEP=.*/KEEP=30/' host?/backup.env")
	for range 4 {
		o.backUp(1)
	}
	count := func(want int) {
		t.Helper()
		if got := o.run("ls backups/backups | wc -l"); got != fmt.Sprint(want) {
			t.Fatalf("want %d backups", want)
		}
	}

	o.nodes[2].Kill()
	o.run("tercet cluster replace n2 --dir prod --host $Q4\ncp prod/backup.key old.key")
	o.run("tercet cluster change prod --new-backup-key --tls-name queue.example.com", "update its safe copy")
	o.setUp(4, "n2", "the destination has 4 backups")
	o.run("tercet cluster finish prod\nsh host4.daily", "created backup", "deleted 1 backup")
	o.run("cat host4/tercet.yaml", `drop-header: "X-Corp-*,X-Session"`, `push-allow: "127.0.0.0/8"`)
	if out, _ := o.try("tercet doctor --context prod"); strings.Contains(out, "the nodes differ") {
		t.Error(out)
	}
	count(4)
	o.fails("tercet backup verify backups --identity old.key", "is encrypted to")
	o.run("tercet backup verify backups --identity prod/backup.key", "verified 4 backups")

	o.run(setup(1, "n1"), "now encrypts to", "new settings")
	o.run("sh host1.daily\ngrep KEEP host1/backup.env", "skipped: backup", "KEEP=30")
	o.await("tercet topic list --context prod && openssl s_client -connect $Q1:7300 </dev/null 2>&1 | openssl x509 -text | grep DNS:queue.example.com")

	// The third host has missed the first change.
	o.run("tercet cluster change prod --backup-keep 3\n"+setup(4, "n2")+"\n"+setup(3, "n3"), "now keeps 3", "now encrypts to")
	o.run("sh host3.daily", "skipped: backup")
	count(3)
	o.run("sed -i 's/KEEP=.*/KEEP=9/' host3/backup.env\ntercet cluster renew prod\n"+setup(3, "n3")+"\ncat host3/backup.env", "KEEP=9")
}

// The hosts stay, and keep a configuration that was edited when their nodes were the founding ones.
func TestClusterOfAReleaseIsRestoredInPlace(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	o.env = append(o.env, "RELEASED="+harness.BinaryOfRelease(t, "0.9.0"))
	o.run(`mv tercet current; ln -s "$RELEASED" tercet`)
	o.found("")
	o.run("tercet send orders kept" + asApplication + "\nsh host1.daily\nfor i in 1 2 3; do echo 'push-allow: 10.0.0.0/8' >>host$i/tercet.yaml; done")
	o.run("mv current tercet\ntercet cluster change prod --new-backup-key")
	o.fails("$RELEASED setup --dir host1 <prod/n1.bundle", "newer release")
	o.run("tercet cluster renew prod\n$RELEASED setup --dir host1 <prod/n1.bundle")
	for i := 1; i <= 3; i++ {
		o.nodes[i].Kill()
	}

	o.run("tercet cluster restore prod $Q1 $Q2 $Q3 --old-hosts-gone\nfor i in 1 2 3; do mv host$i/data host$i/data.old; done")
	o.fails("$RELEASED cluster finish prod", "format 2")
	for i := 3; i >= 1; i-- {
		o.fails(fmt.Sprintf("$RELEASED setup --dir host%d <prod/n%[1]d.bundle", i), "newer release")
		o.setUp(i, fmt.Sprint("n", i), "keeping your version", "now encrypts to")
	}
	o.await("sh host1.daily")
	o.run("tercet cluster finish prod", "The cluster is ready")
	o.run("tercet receive orders --group g --wait 0s"+asApplication, "kept")
	o.run("$RELEASED cluster renew prod")
}

// The release writes the bundles of a restore, and its first host is interrupted. The second host keeps the release's files.
func TestRestoreOfAReleaseContinues(t *testing.T) {
	t.Parallel()
	for _, version := range []string{"0.10.0", "0.11.0", "0.12.0"} {
		t.Run(version, func(t *testing.T) { continueRestore(t, version) })
	}
}

func continueRestore(t *testing.T, version string) {
	t.Parallel()
	o := newOperator(t)
	o.env = append(o.env, "RELEASED="+harness.BinaryOfRelease(t, version))
	o.run(`mv tercet current; ln -s "$RELEASED" tercet`)
	o.found("")
	o.run("tercet send orders kept" + asApplication + "\nsh host1.daily\ntercet cluster change prod --new-backup-key --backup-keep 30")
	for i := 1; i <= 3; i++ {
		o.nodes[i].Kill()
	}
	o.run(confirmed+"\n"+setup(5, "n2")+"\n"+setup(4, "n1"), "n1 has restored backup")
	o.run("cd host4/data; mkdir -p restoring/data; mv wal node.json restoring/data")

	o.run("mv current tercet")
	if out := o.run(setup(4, "n1"), "n1 has restored backup"); strings.Contains(out, "restoring backup") {
		t.Error("the release's complete copy was not used")
	}
	o.setUp(4, "n1")
	o.setUp(5, "n2")
	o.run(confirmed) // a repetition must not begin another restore
	o.setUp(6, "n3")
	o.await(`grep "has no backup yet" <(tercet cluster finish prod --wait 0s 2>&1)`)
	o.run("sh host4.daily", "created backup")
	o.run("tercet cluster finish prod", "The cluster is ready")
	o.run("tercet receive orders --group g --wait 0s"+asApplication, "kept")
	o.run("cat host6/backup.env", `KEEP="30"`)
	o.run(`test -z "$(grep -rl AGE-SECRET-KEY host?)$(ls prod | grep -E 'bundle|pending' || true)"`)
}
