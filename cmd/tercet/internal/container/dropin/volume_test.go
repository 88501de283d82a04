package dropin

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

const identity = `{"format": 1, "name": "n1", "incarnation": "a", "cluster": "c"}`

func TestCheck(t *testing.T) {
	// The files are written in this order.
	for files, want := range map[string]string{
		"lost+found/a":                  "<nil> []",
		"dump.rdb":                      "--renew-anon-volumes",
		"appendonlydir/a":               "tercet valkey copy",
		"appendonly.aof":                "tercet valkey copy",
		"custom":                        "tercet valkey copy",
		"data/node.json":                "TERCET_DATA=",
		"tercet/node.json tercet/wal/1": "<nil> []",
		"tercet/node.json dump.rdb":     "outdated data",
		"appendonlydir/a tercet/node.json appendonlydir/b": "outdated data",
		"tercet/node.json dump.rdb tercet/wal/1":           "older than Tercet's data",
	} {
		v, err := FindVolume(&Options{Dir: volumeWith(t, t.TempDir(), files), DataFiles: []string{"custom"}}, "", nil)
		if err != nil {
			t.Fatal(err)
		}
		if err := v.Check(); !strings.Contains(fmt.Sprint(err, v.Warnings), want) {
			t.Errorf("%s: %v, %q", files, err, v.Warnings)
		}
	}
}

// volumeWith returns a directory with the files, written in that order.
func volumeWith(t *testing.T, dir, files string) string {
	for i, name := range strings.Fields(files) {
		os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o700)
		os.Chtimes(writeConf(t, dir, name, identity), time.Time{}, time.Unix(int64(1000+i), 0))
	}
	return dir
}

func wantRefused(t *testing.T, v *Volume, text string) {
	t.Helper()
	if err := v.Check(); err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want %q", err, text)
	}
}

func TestValkeysFilesAreNewerWhateverTheirTimes(t *testing.T) {
	dir := volumeWith(t, t.TempDir(), "tercet/node.json")
	v := &Volume{Dir: dir, Data: dataIn(dir)}
	v.mark()
	volumeWith(t, dir, "dump.rdb tercet/wal/1")
	wantRefused(t, v, "outdated data")
}

func TestValkeysFilesInTheDataDirectory(t *testing.T) {
	dir := volumeWith(t, t.TempDir(), "node.json wal/1 dump.rdb")
	wantRefused(t, &Volume{Dir: dir, Data: dir}, "outdated data")
}

func TestNoEmptyStartBesideDataAtAnotherMountPoint(t *testing.T) {
	dir, other := t.TempDir(), volumeWith(t, t.TempDir(), "tercet/node.json")
	defer func(before []string) { otherVolumes = before }(otherVolumes)
	otherVolumes = []string{other}
	wantRefused(t, &Volume{Dir: dir, Data: dataIn(dir), mounts: Mounts{{point: other}}}, "--dir "+other)
}

func TestDirWarnsThatItOverridesTercetData(t *testing.T) {
	dir, other := t.TempDir(), volumeWith(t, t.TempDir(), "node.json")
	file := writeConf(t, t.TempDir(), "jobs.conf", "port 6380\ndir "+dir)
	for _, c := range []struct{ args, variable, data, warnings string }{
		{file, other, dataIn(dir), file + ":2: dir overrides TERCET_DATA"},
		{"--dir " + dir, other, dataIn(dir), "--dir overrides TERCET_DATA"},
		{file, dataIn(dir) + "/", dataIn(dir), "[]"},
		{file, "", dataIn(dir), "[]"},
		{"", other, other, "[]"},
	} {
		o, err := Parse(strings.Fields(c.args))
		if err != nil {
			t.Fatal(err)
		}
		v, err := FindVolume(&o, c.variable, nil)
		if err != nil || v.Data != c.data || !strings.Contains(fmt.Sprint(v.Warnings), c.warnings) || !hasData(other) {
			t.Errorf("%+v: %+v, %v", c, v, err)
		}
	}
}

func TestTemporaryMounts(t *testing.T) {
	id := strings.Repeat("0a", 32)
	for source, want := range map[string]bool{
		"/var/lib/docker/volumes/" + id + "/_data":                true,
		"/var/lib/containerd/containers/" + id + "/volumes/" + id: true,
		"/var/lib/docker/volumes/app_jobs/_data":                  false,
		"/home/me/data":                                           false,
	} {
		mounts := parseMounts("1 0 0:1 / / rw - overlay overlay rw\n2 1 8:1 " + source + " /data rw,relatime master:1 - ext4 /dev/sda1 rw\n")
		if mounts.holding("/data/tercet").temporary() != want || !mounts.holding("/database").temporary() {
			t.Errorf("%s: %+v", source, mounts)
		}
	}
}
