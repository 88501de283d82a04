package cloudvolume

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
)

func TestMain(m *testing.M) {
	ServeIfAsked()
	os.Exit(m.Run())
}

func TestBudget(t *testing.T) {
	now := time.Unix(100, 0)
	for name, c := range map[string]struct {
		requests, size int
		// want is when the last of the simultaneous requests completes.
		want time.Duration
	}{
		"within the burst":     {20, 4096, time.Millisecond},
		"many small requests":  {500, 4096, time.Second - burst + time.Millisecond},
		"a few large requests": {30, 1 << 20, time.Second - burst + time.Millisecond},
	} {
		b := budget{limits: Limits{Latency: time.Millisecond, IOPS: 500, Bandwidth: 30 << 20}}
		var due time.Time
		for range c.requests {
			due = b.charge(now, c.size)
		}
		if got := due.Sub(now).Round(time.Microsecond); got != c.want {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
}

func TestSyncWaitsForTheVolume(t *testing.T) {
	testenv.Integration(t)
	if err := Available(); err != nil {
		t.Skip(err)
	}
	const latency = 50 * time.Millisecond
	dir := t.TempDir()
	v, err := Mount(t.Context(), filepath.Join(dir, "v"), Options{Size: 64 << 20, Latency: latency})
	if err != nil {
		t.Fatal(err)
	}
	before, _ := v.Counters()
	began := time.Now()
	f, err := os.OpenFile(filepath.Join(v.Dir, "file"), os.O_CREATE|os.O_WRONLY|os.O_SYNC, 0o600)
	if err == nil {
		_, err = f.Write(make([]byte, 1<<20))
		f.Close()
	}
	took := time.Since(began)
	if after, _ := v.Counters(); err != nil || took < 2*latency || after.WrittenBytes < before.WrittenBytes+1<<20 {
		t.Errorf("an append took %v, and %+v became %+v: %v", took, before, after, err)
	}
	if err := v.Trim(t.Context()); err != nil {
		t.Error(err)
	}
	if err := v.Close(); err != nil {
		t.Error(err)
	}
	if left, _ := os.ReadDir(dir); len(left) > 0 {
		t.Errorf("left behind: %v", left)
	}
}
