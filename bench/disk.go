package bench

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// Disk describes a block device, as reported by the kernel.
type Disk struct {
	Name string `json:"name"`
	// WriteCache is "write back" if the disk reports a volatile cache, which syncs then flush. It is "write through" if completed writes
	// are assumed to be durable.
	WriteCache string `json:"writeCache"`
	// FUA is set if the disk supports Force Unit Access: single writes that bypass its cache.
	FUA        bool `json:"fua"`
	Rotational bool `json:"rotational"`
}

// disksUnder returns the disks behind a block device number such as "254:1": a partition's disk, or all members of a device-mapper or RAID
// volume. sys is the path of /sys. It returns nil if the device is not listed there.
func disksUnder(sys, number string) []Disk {
	device, err := filepath.EvalSymlinks(filepath.Join(sys, "dev", "block", number))
	if err != nil {
		return nil
	}
	return disksOf(device)
}

func disksOf(device string) []Disk {
	if _, err := os.Stat(filepath.Join(device, "partition")); err == nil {
		device = filepath.Dir(device)
	}
	parts, err := os.ReadDir(filepath.Join(device, "slaves"))
	if err == nil && len(parts) > 0 {
		var all []Disk
		for _, p := range parts {
			part, err := filepath.EvalSymlinks(filepath.Join(device, "slaves", p.Name()))
			if err != nil {
				continue // skip a device that was removed since the directory was listed
			}
			for _, d := range disksOf(part) {
				if !slices.Contains(all, d) {
					all = append(all, d)
				}
			}
		}
		return all
	}
	setting := func(name string) string {
		text, err := os.ReadFile(filepath.Join(device, "queue", name))
		if err != nil {
			return ""
		}
		return strings.TrimSpace(string(text))
	}
	d := Disk{Name: filepath.Base(device), WriteCache: setting("write_cache"), FUA: setting("fua") == "1", Rotational: setting("rotational") == "1"}
	if d.WriteCache == "" {
		return nil
	}
	return []Disk{d}
}

// The shortest plausible times for an fsync that reaches a spinning disk's platter or an SSD's flash. A faster fsync reached only a
// write cache.
const (
	platterSync = 2 * time.Millisecond
	flashSync   = 200 * time.Microsecond
)

// DiskText writes a paragraph that describes the disks, with a warning if the measured sync time is implausibly short. It writes nothing if
// disks is empty.
func DiskText(w io.Writer, disks []Disk, sync time.Duration) error {
	if len(disks) == 0 {
		return nil
	}
	var b strings.Builder
	rotational := false
	for _, d := range disks {
		cache, fua, kind := "syncs flush its cache", "no FUA", "non-rotational"
		if d.WriteCache == "write through" {
			cache = "it reports no volatile cache, so syncs flush nothing"
		}
		if d.FUA {
			fua = "FUA"
		}
		if d.Rotational {
			rotational, kind = true, "rotational"
		}
		fmt.Fprintf(&b, "\n%s: %s (%s), %s, reported as %s.", d.Name, d.WriteCache, cache, fua, kind)
	}
	quick := ""
	switch {
	case sync > 0 && sync < flashSync:
		quick = "too fast for flash, so it ends in a write cache"
	case sync > 0 && sync < platterSync && rotational:
		quick = "too fast for a spinning disk, so this is an SSD or a write cache"
	}
	if quick != "" {
		fmt.Fprintf(&b, "\nA sync in %s ms is %s.\nA cache with a battery or capacitors is durable. A volatile one, in the disk or in a virtual machine's host,\n"+
			"loses synced data in a power failure. Check the data sheet or ask the provider.", formatMillis(sync.Microseconds()), quick)
	}
	_, err := fmt.Fprintln(w, b.String())
	return err
}
