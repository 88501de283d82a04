package upgrade

import (
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"io"
	"os"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/test/harness"
)

var write = flag.Bool("write", false, "write testdata with the binaries of the releases")

// needsWrite skips a generator of testdata unless it was asked for.
func needsWrite(t *testing.T) {
	if !*write {
		t.Skip("needs -write")
	}
}

// TestReleasedDataOpens starts the binary under test on a data directory that a release wrote. Its WAL tail may be
// short: TestReleasedTailReplays has long ones. The directory does not age: cluster time stands still while no node
// runs, and for key time see setKeyTime.
func TestReleasedDataOpens(t *testing.T) {
	t.Parallel()
	forEachRelease(t, releases, testDataOpens)
}

func testDataOpens(t *testing.T, r release) {
	datasets := r.datasets(t)
	c := r.startOnData(t, harness.Binary(t))
	n := c.Nodes[0]
	compareAll := func() {
		t.Helper()
		c.WaitInSync(c.Zones()...)
		s := connect(t, n)
		defer s.close()
		for _, d := range datasets {
			d.compare(s)
		}
		if t.Failed() {
			t.FailNow()
		}
	}
	compareAll()

	connect(t, n).cli("cluster finalize")
	compareAll()
	n.Kill() // replays the WAL across the change of feature level
	n.Start()
	compareAll()

	s := connect(t, n)
	if r.level >= feature.Level7 {
		expectHeldPop(s)
		expectCorrectedDate(s)
	}
	use(s, datasets...)
	s.drain("interrupted", "g", nil)
}

// TestWriteTestdata is the generator of testdata.
func TestWriteTestdata(t *testing.T) {
	needsWrite(t)
	home := startHome(t, latest)
	c := latest.start(t, 1, home.flag())
	n := c.Nodes[0]
	correctDate(t, n)
	setKeyTime(t, n)
	s := connect(t, n)
	waitForMetric := func(line string) {
		harness.Until(t, time.Minute, line, func() error {
			if !bytes.Contains(s.call("GET /metrics", ""), []byte("\n"+line+"\n")) {
				return errors.New("not in /metrics")
			}
			return nil
		})
	}
	home.stop(s)
	home.deferMessage(s, "checkpoint")
	datasets := []*dataset{populate(s, "checkpoint")}
	waitForMetric("tercet_checkpoint_duration_seconds_count 1")
	datasets = append(datasets, populate(s, "wal"))
	home.deferMessage(s, "wal")
	subscribeWithHeader(s, "empty", "https://app.invalid")
	s.call("POST /v1/cluster/tokens", `{"node":"n2","ttlSeconds":604800}`)
	for _, d := range datasets {
		d.record(s)
	}
	// Deferred messages age by the wall clock, so only TestRollingUpgrade can relocate them.
	for _, request := range []string{"GET /v1/topics/tercet:deferred:cle1/messages", "GET /v1/topics/tercet:deferred:cle1/messages?from=1"} {
		datasets[0].Responses[request] = s.observe(request)
	}

	// An upload that the crash interrupts.
	body, sender := io.Pipe()
	defer sender.Close()
	go s.http.Do(t.Context(), "POST", "/api/v3/topic/interrupted", nil, body)
	sender.Write(make([]byte, 2<<20))
	waitForMetric("tercet_uploads 1")
	holdPop(s)
	n.Kill()
	if err := os.MkdirAll(latest.file(""), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := archive(n.Data, latest.file(dataFile)); err != nil {
		t.Fatal(err)
	}

	// A backup takes a checkpoint, so it is made from a copy.
	dest := t.TempDir()
	connect(t, latest.startOnData(t, n.Binary).Nodes[0]).cli("backup create --allow-plaintext " + dest)
	if err := archive(dest, latest.file(backupFile)); err != nil {
		t.Fatal(err)
	}

	data, err := json.MarshalIndent(datasets, "", " ")
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(latest.file(datasetsFile), append(data, '\n'), 0o644); err != nil {
		t.Fatal(err)
	}
	writeEncryptedBackup(t)
	writeCleanupBackup(t)
	writeSurface(t)
}
