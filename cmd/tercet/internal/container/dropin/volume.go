package dropin

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"tercet.dev/tercet/cmd/tercet/internal/container/containernode"
	"tercet.dev/tercet/raft"
)

// Volume is where the node stores its data.
type Volume struct {
	// Dir is where Valkey would keep its files, and Data the node's data directory.
	Dir, Data string
	// Warnings are for the log.
	Warnings []string

	mounts Mounts
	// files are further names of Valkey's files.
	files []string
	// named is set if TERCET_DATA names Data.
	named bool
}

func dataIn(dir string) string { return filepath.Join(dir, "tercet") }

// hasData also works for a root that may not enter the data directory.
func hasData(data string) bool {
	_, err := os.ReadDir(data)
	return errors.Is(err, fs.ErrPermission) && exists(data) || raft.Belongs(data)
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// FindVolume chooses the directories. data is the value of TERCET_DATA, or "".
func FindVolume(o *Options, data string, mounts Mounts) (*Volume, error) {
	return findVolume(o, containernode.Volume, data, mounts)
}

func findVolume(o *Options, defaultDir, data string, mounts Mounts) (*Volume, error) {
	dir, err := filepath.Abs(cmp.Or(o.Dir, defaultDir))
	if err != nil {
		return nil, err
	}
	v := &Volume{Dir: dir, Data: dataIn(dir), mounts: mounts, files: o.DataFiles}
	if data != "" {
		if data, err = filepath.Abs(data); err != nil {
			return nil, err
		}
		if o.Dir == "" {
			v.Data = data
		} else if data != v.Data {
			v.warn("%s overrides TERCET_DATA, so the node uses %s and not %s; no data was moved. "+
				"Remove TERCET_DATA to keep using %[2]s, or remove dir to use %[3]s", o.DirAt, v.Data, data)
		}
		v.named = data == v.Data
		return v, nil
	}
	others := mounts.other()
	if o.Dir != "" || len(others) == 0 || !mounts.holding(v.Data).temporary() {
		return v, nil
	}
	other := others[max(0, slices.IndexFunc(others, func(dir string) bool { return hasData(dataIn(dir)) }))]
	switch files, _, _ := v.valkeyFiles(); {
	case !hasData(v.Data) && files != nil: // Valkey did not use that mount either, and Check says so
	case !hasData(v.Data):
		v.Dir, v.Data = other, dataIn(other)
	case hasData(dataIn(other)):
		return nil, fmt.Errorf("both %s, in an anonymous volume, and %s hold Tercet's data\nhint: choose one with --dir %s or --dir %s",
			v.Data, dataIn(other), v.Dir, other)
	}
	return v, nil
}

// Check refuses a volume on which the node would serve other data than the user expects. It changes nothing.
func (v *Volume) Check() error {
	files, written, err := v.valkeyFiles()
	if err != nil {
		return err
	}
	list := strings.Join(files, ", ")
	switch {
	case !hasData(v.Data):
		return v.checkNew(list)
	case files == nil:
	case exists(v.marker()) || written.After(lastWrite(filepath.Join(v.Data, "wal"))):
		return fmt.Errorf("Valkey or Redis has used %s after Tercet, so Tercet would serve outdated data; nothing was changed\n"+ //nolint:staticcheck // a name
			"hint: for Valkey's keys, %s\nhint: for Tercet's older keys, move %s out of the volume%s", v.Dir, copyHint, list, v.anonymousHint())
	default:
		v.warn("%s holds files of Valkey or Redis (%s), which are older than Tercet's data and are not read", v.Dir, list)
	}
	return nil
}

// marker returns the path of a file that says that the node has started without any of Valkey's files. All of those are then newer,
// whatever times a copy has given them. Only a volume that 0.7.0 has left lacks it.
func (v *Volume) marker() string { return filepath.Join(v.Data, "no-valkey-files") }

func (v *Volume) mark() {
	if files, _, err := v.valkeyFiles(); err == nil && files == nil && !exists(v.marker()) {
		_ = os.WriteFile(v.marker(), nil, 0o600) // without it, as on a full disk, the files' times decide
	}
}

const copyHint = "give Tercet a new volume, run the old server on this one beside it, and copy the keys with " +
	"`tercet valkey copy --from OLD:6379 --to NEW:6379`"

func (v *Volume) checkNew(files string) error {
	for _, data := range []string{v.Dir, filepath.Join(v.Dir, "data")} {
		if raft.Belongs(data) {
			return fmt.Errorf("%s holds Tercet's data, and this node would start empty in %s\nhint: set TERCET_DATA=%[1]s, without the directive dir", data, v.Data)
		}
	}
	for _, dir := range v.mounts.other() {
		if hasData(dataIn(dir)) {
			return fmt.Errorf("%s holds Tercet's data, and this node would start empty in %s\nhint: add --dir %s", dataIn(dir), v.Data, dir)
		}
	}
	if files != "" {
		return fmt.Errorf("%s holds files of Valkey or Redis (%s), which Tercet does not read; nothing was changed\n"+
			"hint: %s\nhint: if you do not need those keys, a new volume is enough%s", v.Dir, files, copyHint, v.anonymousHint())
	}
	if unused := v.mounts.Unused(v.Data); unused != "" && !v.named {
		return fmt.Errorf("the data in %s would be lost with this container, because the volume at %s is not used\n"+
			"hint: mount it at %s, or start with --dir %[2]s\nhint: if that volume is for something else, set TERCET_DATA=%[1]s", v.Data, unused, v.Dir)
	}
	return nil
}

func (v *Volume) anonymousHint() string {
	if holder := v.mounts.holding(v.Dir); holder.point == v.Dir && !holder.temporary() && v.Dir != containernode.Volume {
		return ""
	}
	return "\nhint: if the Compose file names no volume, this is the previous container's; `docker compose up --renew-anon-volumes` starts with an empty one"
}

// valkeyFiles returns Valkey's data files, and when the last of them was written.
func (v *Volume) valkeyFiles() (names []string, written time.Time, _ error) {
	dirs := []string{"."}
	if slices.Contains(otherVolumes, v.Dir) {
		dirs = append(dirs, "data", "valkey/data", "redis/data")
	}
	for _, dir := range dirs {
		entries, err := os.ReadDir(filepath.Join(v.Dir, dir))
		if err != nil && !errors.Is(err, fs.ErrNotExist) && !hasData(v.Data) {
			return nil, written, unusable(v.Dir, err)
		}
		for _, entry := range entries {
			if isValkeyFile(entry.Name()) || slices.Contains(v.files, entry.Name()) {
				name := filepath.Join(dir, entry.Name())
				names = append(names, name)
				written = later(written, lastWrite(filepath.Join(v.Dir, name)))
			}
		}
	}
	return names, written, nil
}

// lastWrite returns the latest modification time of a file, or of the files in a directory. If one cannot be read, the directory's own
// time stands in for it.
func lastWrite(path string) (last time.Time) {
	if target, err := filepath.EvalSymlinks(path); err == nil {
		path = target
	}
	_ = filepath.WalkDir(path, func(_ string, entry fs.DirEntry, err error) error {
		if entry != nil && (!entry.IsDir() || err != nil) {
			if info, err := entry.Info(); err == nil {
				last = later(last, info.ModTime())
			}
		}
		return nil
	})
	return last
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}

// WarnOfLoss adds a warning if the data will not outlast the container, although the user seems to expect it to.
func (v *Volume) WarnOfLoss() {
	if unused := v.mounts.Unused(v.Data); unused != "" {
		v.warn("the data in %s is lost with this container, because the volume at %s is not used; "+
			"stop the container, copy that directory to %s, and start with --dir %[2]s", v.Data, unused, dataIn(unused))
	} else if v.mounts.holding(v.Data).point == "/" {
		v.warn("the data in %s is lost with this container, because no volume is mounted there", v.Data)
	}
}

func (v *Volume) warn(format string, args ...any) {
	v.Warnings = append(v.Warnings, fmt.Sprintf(format, args...))
}
