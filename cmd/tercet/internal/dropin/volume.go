package dropin

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
)

// CheckVolume refuses a volume on which a new node would hide Valkey's data. It changes nothing.
func CheckVolume(volume string) error {
	entries, err := os.ReadDir(volume)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return unusable(volume, err)
	}
	var found []string
	for _, entry := range entries {
		if name := entry.Name(); name == "appendonlydir" || filepath.Ext(name) == ".rdb" || filepath.Ext(name) == ".aof" {
			found = append(found, name)
		}
	}
	if found == nil {
		return nil
	}
	return fmt.Errorf("%s holds files of Valkey or Redis (%s), which Tercet does not read; nothing was changed\n"+
		"hint: give Tercet a new volume, run the old server on this one beside it, and copy the keys with "+
		"`tercet valkey copy --from OLD:6379 --to NEW:6379`\n"+
		"hint: if you do not need those keys, a new volume is enough", volume, strings.Join(found, ", "))
}

// Prepare creates the data directory, and checks that it can be written.
func Prepare(data string) error {
	const readWriteSearch = 7
	err := os.MkdirAll(data, 0o700)
	if err == nil {
		err = syscall.Access(data, readWriteSearch)
	}
	if err != nil {
		return unusable(data, err)
	}
	return nil
}

func unusable(dir string, err error) error {
	switch {
	case errors.Is(err, syscall.EROFS):
		return fmt.Errorf("%s cannot be written: %w\nhint: mount a volume there, without :ro", dir, err)
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("%s cannot be written: %w\nhint: use a named volume; or run `sudo chown -R %d:%d DIRECTORY` on the host; "+
			"or set the container's user to that directory's owner", dir, err, os.Getuid(), os.Getgid())
	}
	return err
}
