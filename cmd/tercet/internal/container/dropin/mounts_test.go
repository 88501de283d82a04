package dropin

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// withOtherVolume makes a directory with the files the only mount point of other images.
func withOtherVolume(t *testing.T, files string) string {
	before := otherVolumes
	t.Cleanup(func() { otherVolumes = before })
	otherVolumes = []string{volumeWith(t, t.TempDir(), files)}
	return otherVolumes[0]
}

func TestChoiceOfTheVolume(t *testing.T) {
	const used = "tercet/node.json"
	for name, c := range map[string]struct {
		// usual and other are the files in the image's volume and in that of another image.
		usual, other, dir, data    string
		named, readOnly, unmounted bool
		want                       string
	}{
		"another image's volume": {want: "OTHER/tercet"},
		"it has the data":        {other: used, want: "OTHER/tercet"},
		"it is read-only":        {readOnly: true, want: "USUAL/tercet"},
		"it is not mounted":      {unmounted: true, want: "USUAL/tercet"},
		"a named volume":         {named: true, want: "USUAL/tercet"},
		"data in the usual one":  {usual: used, want: "USUAL/tercet"},
		"Valkey used the usual":  {usual: "dump.rdb", want: "USUAL/tercet"},
		"data in both":           {usual: used + " dump.rdb", other: used, want: "both USUAL/tercet"},
		"TERCET_DATA":            {data: "/chosen", want: "/chosen"},
		"dir":                    {dir: "/dir", data: "/chosen", want: "/dir/tercet"},
	} {
		usual, other := volumeWith(t, t.TempDir(), c.usual), withOtherVolume(t, c.other)
		mounts := Mounts{{point: "/"}}
		if !c.unmounted {
			mounts = append(mounts, mount{point: other, readOnly: c.readOnly})
		}
		if c.named {
			mounts = append(Mounts{{point: usual}}, mounts...)
		}
		v, err := findVolume(&Options{Dir: c.dir}, usual, c.data, mounts)
		got := fmt.Sprint(err)
		if err == nil {
			got = v.Data
		}
		got = strings.NewReplacer(usual, "USUAL", other, "OTHER").Replace(got)
		if !strings.HasPrefix(got, c.want) {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
}

func TestValkeysFilesBelowAnotherImagesVolume(t *testing.T) {
	dir := withOtherVolume(t, "")
	v := &Volume{Dir: dir, Data: dataIn(dir)}
	if err := v.Check(); err != nil {
		t.Error(err)
	}
	volumeWith(t, dir, "redis/data/dump.rdb")
	wantRefused(t, v, "redis/data/dump.rdb")
}

func TestWarningOfLoss(t *testing.T) {
	t.Chdir(volumeWith(t, t.TempDir(), "old/dump.rdb config/a")) // an absolute path would be in a system directory
	os.Mkdir("empty", 0o700)
	anonymous := "/" + strings.Repeat("0", 64) + "/_data"
	const none = "no volume is mounted"
	for m, want := range map[mount]string{
		{point: "/dir"}:                     "[]",
		{point: "/dir", source: anonymous}:  "[]",
		{point: "/data"}:                    "the volume at /data is not used",
		{point: "/data", source: anonymous}: none,
		{point: "empty"}:                    "the volume at empty is not used",
		{point: "old"}:                      "the volume at old is not used",
		{point: "config"}:                   none,
		{point: "empty", readOnly: true}:    none,
		{point: "empty", fsType: "tmpfs"}:   none,
		{point: "empty", source: anonymous}: none,
	} {
		v := &Volume{Data: dataIn("/dir"), mounts: Mounts{{point: "/"}, m}}
		v.WarnOfLoss()
		if !strings.Contains(fmt.Sprint(v.Warnings), want) {
			t.Errorf("%+v: %q, want %q", m, v.Warnings, want)
		}
		if err := v.Check(); (err != nil) != strings.HasSuffix(want, "is not used") {
			t.Errorf("%+v: the first start gives %v", m, err)
		}
	}
	v := &Volume{Data: dataIn("/dir"), mounts: Mounts{{point: "/dir"}, {point: "empty"}}}
	v.WarnOfLoss()
	if v.Warnings != nil {
		t.Errorf("on a named volume: %q", v.Warnings)
	}
}

func TestUnusedVolumeRefusesOnlyAnUnconfirmedFirstStart(t *testing.T) {
	mounts, dir := Mounts{{point: "/"}, {point: "/data"}}, t.TempDir()
	check := func(data string) error {
		v, err := FindVolume(&Options{Dir: dir}, data, mounts)
		if err != nil {
			t.Fatal(err)
		}
		return v.Check()
	}
	if err := check(""); !strings.Contains(fmt.Sprint(err), "TERCET_DATA="+dataIn(dir)) {
		t.Errorf("the first start: %v", err)
	}
	if err := check(dataIn(dir)); err != nil {
		t.Errorf("with TERCET_DATA: %v", err)
	}
	volumeWith(t, dir, "tercet/node.json")
	if err := check(""); err != nil {
		t.Errorf("with data: %v", err)
	}
}

func TestOlderFilesOfValkeyStayAccepted(t *testing.T) {
	dir := volumeWith(t, t.TempDir(), "tercet/node.json dump.rdb tercet/wal/1")
	v := &Volume{Dir: dir, Data: dataIn(dir)}
	v.mark()
	if err := v.Check(); err != nil {
		t.Error(err)
	}
}

func TestVolumeThatCannotBeListedIsRefused(t *testing.T) {
	file := filepath.Join(volumeWith(t, t.TempDir(), "file"), "file")
	wantRefused(t, &Volume{Dir: file, Data: t.TempDir()}, "not a directory")
}
