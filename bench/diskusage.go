package bench

import (
	"errors"
	"io/fs"
	"path/filepath"
)

// DiskUsage is the space that the files below dir take, as du counts it.
func DiskUsage(dir string) (sum int64, err error) {
	err = filepath.WalkDir(dir, func(_ string, d fs.DirEntry, err error) error {
		if err == nil && !d.IsDir() {
			var info fs.FileInfo
			if info, err = d.Info(); err == nil {
				sum += allocated(info)
			}
		}
		if errors.Is(err, fs.ErrNotExist) {
			return nil // the file was deleted during the walk
		}
		return err
	})
	return sum, err
}
