package upgrade

import (
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/test/harness"
)

const (
	archiveFile  = "testdata/data.tar.gz"
	datasetsFile = "testdata/datasets.json"
)

var write = flag.Bool("write", false, "write testdata with the released binary")

// TestReleasedDataOpens starts the binary under test on a data directory that the release wrote. One dataset is in the
// checkpoint and one only in the WAL. The directory does not age, because cluster time stands still while no node runs.
func TestReleasedDataOpens(t *testing.T) {
	t.Parallel()
	datasets := readDatasets(t)
	c := startOnReleasedData(t, harness.Binary(t))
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
	use(s, datasets...)
	s.drain("interrupted", "g", nil)
}

func readDatasets(t *testing.T) []*dataset {
	t.Helper()
	data, err := os.ReadFile(datasetsFile)
	if err != nil {
		t.Fatal(err)
	}
	return decode[[]*dataset](t, data)
}

// startOnReleasedData starts one node on a copy of the released data directory.
func startOnReleasedData(t *testing.T, binary string) *harness.Cluster {
	t.Helper()
	c := harness.New(t, options(1, binary))
	if err := extract(archiveFile, c.Nodes[0].Data); err != nil {
		t.Fatal(err)
	}
	c.Nodes[0].Start()
	c.WaitInSync(c.Zones()...)
	return c
}

// startReleased starts a cluster of the released binary with its own CA and an admin token.
func startReleased(t *testing.T, nodes int) *harness.Cluster {
	t.Helper()
	opts := options(nodes, harness.BinaryOfRelease(t, "ca8bacb"))
	token := run(t, opts.Binary, nil, "cluster", "token", "create", "--founding")
	opts.Args = append(opts.Args, "--peer-token", strings.TrimSpace(string(token)))
	c := harness.Start(t, opts)
	s := connect(t, c.Leader())
	defer s.close()
	createAdmin(s)
	if level := featureLevel(s); level != releasedLevel {
		t.Fatalf("%s bootstraps at feature level %d and is not the release", opts.Binary, level)
	}
	return c
}

// TestWriteTestdata is the generator of testdata.
func TestWriteTestdata(t *testing.T) {
	if !*write {
		t.Skip("needs -write")
	}
	c := startReleased(t, 1)
	n := c.Nodes[0]
	s := connect(t, n)
	waitForMetric := func(line string) {
		harness.Until(t, time.Minute, line, func() error {
			if !bytes.Contains(s.call("GET /metrics", ""), []byte("\n"+line+"\n")) {
				return errors.New("not in /metrics")
			}
			return nil
		})
	}
	datasets := []*dataset{populate(s, "checkpoint")}
	waitForMetric("tercet_checkpoint_duration_seconds_count 1")
	datasets = append(datasets, populate(s, "wal"))
	s.call("POST /v1/cluster/tokens", `{"node":"n2","ttlSeconds":604800}`)
	for _, d := range datasets {
		d.record(s)
	}

	// An upload that the crash interrupts.
	body, sender := io.Pipe()
	defer sender.Close()
	go s.http.Do(t.Context(), "POST", "/api/v3/topic/interrupted", nil, body)
	sender.Write(make([]byte, 2<<20))
	waitForMetric("tercet_uploads 1")
	n.Kill()

	if err := archive(n.Data, archiveFile); err != nil {
		t.Fatal(err)
	}
	data, err := json.MarshalIndent(datasets, "", " ")
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(datasetsFile, append(data, '\n'), 0o644); err != nil {
		t.Fatal(err)
	}
	writeSurface(t)
}
