package upgrade

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/test/harness"
)

// A release is a version that .ci/released lists. Its files are in testdata/VERSION.
type release struct {
	version string
	// level is its highest feature level.
	level int
}

var (
	first = release{"0.1.0", feature.Level2}
	// lastAtLevel9 is also the last release that runs a cluster below that level.
	lastAtLevel9 = release{"0.11.0", feature.Level9}
	latest       = release{"0.12.0", feature.Level10}
	releases     = []release{first, {"0.2.0", feature.Level3}, {"0.3.0", feature.Level4}, {"0.4.0", feature.Level5},
		{"0.5.0", feature.Level6}, {"0.6.0", feature.Level7}, {"0.7.0", feature.Level8}, {"0.8.0", feature.Level8},
		{"0.9.0", feature.Level9}, {"0.10.0", feature.Level9}, lastAtLevel9, latest}
	// A cluster of stopAllReleases is stopped for its upgrade. Nodes of rollingReleases run beside this build.
	stopAllReleases, rollingReleases = releases[:8], releases[8:]
)

// The files of a release.
const (
	dataFile      = "data.tar.gz"
	backupFile    = "backup.tar.gz"
	encryptedFile = "backup-encrypted.tar.gz"
	cleanupFile   = "backup-cleanup.tar.gz"
	tailFile      = "tail.tar.gz"
	loadedFile    = "backup-under-load.tar.gz"
	cellsFile     = "cells.tar.gz"
	killedFile    = "killed-cluster.tar.gz"
	identityFile  = "backup-identity.txt"
	datasetsFile  = "datasets.json"
)

func (r release) file(name string) string { return filepath.Join("testdata", r.version, name) }

// forEachRelease runs a test for releases in parallel.
func forEachRelease(t *testing.T, releases []release, test func(*testing.T, release)) {
	for _, r := range releases {
		t.Run(r.version, func(t *testing.T) {
			t.Parallel()
			test(t, r)
		})
	}
}

// datasets returns the content of the release's data directory and backup.
func (r release) datasets(t *testing.T) []*dataset {
	t.Helper()
	data, err := os.ReadFile(r.file(datasetsFile))
	if err != nil {
		t.Fatal(err)
	}
	return decode[[]*dataset](t, data)
}

// startOnData starts one node on a copy of the release's data directory.
func (r release) startOnData(t *testing.T, binary string, args ...string) *harness.Cluster {
	t.Helper()
	c := harness.New(t, options(1, binary, args...))
	if err := extract(r.file(dataFile), c.Nodes[0].Data); err != nil {
		t.Fatal(err)
	}
	c.Nodes[0].Start()
	c.WaitInSync(c.Zones()...)
	return c
}

// start starts a cluster of the release's binary with its own CA and an admin token.
func (r release) start(t *testing.T, nodes int, args ...string) *harness.Cluster {
	t.Helper()
	opts := options(nodes, harness.BinaryOfRelease(t, r.version), args...)
	token := run(t, opts.Binary, nil, "cluster", "token", "create", "--founding")
	opts.Args = append(opts.Args, "--peer-token", strings.TrimSpace(string(token)))
	c := harness.Start(t, opts)
	s := connect(t, c.Leader())
	defer s.close()
	createAdmin(s)
	if level := featureLevel(s); level != r.level {
		t.Fatalf("%s bootstraps at feature level %d, want %d", opts.Binary, level, r.level)
	}
	return c
}

func featureLevel(s *session) int {
	return decode[struct{ FeatureLevel int }](s.t, s.call("GET /v1/cluster", "")).FeatureLevel
}
