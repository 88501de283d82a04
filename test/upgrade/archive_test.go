package upgrade

import (
	"archive/tar"
	"compress/gzip"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

// archive packs a directory with its hard links. It needs GNU tar.
func archive(dir, file string) error {
	cmd := exec.Command("tar", "--create", "--gzip", "--sort=name", "--owner=0", "--group=0", "--numeric-owner", "--file", file, "--directory", dir, ".")
	cmd.Stderr = os.Stderr
	return cmd.Run()
}

// extract unpacks an archive with its hard links, which the WAL and the store share.
func extract(file, dir string) error {
	f, err := os.Open(file)
	if err != nil {
		return err
	}
	defer f.Close()
	unzipped, err := gzip.NewReader(f)
	if err != nil {
		return err
	}
	for r := tar.NewReader(unzipped); ; {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		path := filepath.Join(dir, h.Name)
		switch h.Typeflag {
		case tar.TypeDir:
			err = os.MkdirAll(path, 0o700)
		case tar.TypeLink:
			err = os.Link(filepath.Join(dir, h.Linkname), path)
		default:
			var content []byte
			if content, err = io.ReadAll(r); err == nil {
				err = os.WriteFile(path, content, 0o600)
			}
		}
		if err != nil {
			return err
		}
	}
}

// recordedFile is the file of an archive that has what the release reported.
const recordedFile = "recorded.json"

// pack archives a directory together with what the release reported about it.
func pack(t *testing.T, file, dir string, recorded any) {
	t.Helper()
	if err := os.WriteFile(filepath.Join(dir, recordedFile), encode(t, recorded), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o755), archive(dir, file)); err != nil {
		t.Fatal(err)
	}
}

// unpack is the inverse of pack.
func unpack[T any](t *testing.T, file, dir string) T {
	t.Helper()
	if err := extract(file, dir); err != nil {
		t.Fatal(err)
	}
	recorded := filepath.Join(dir, recordedFile)
	data, err := os.ReadFile(recorded)
	if err := errors.Join(err, os.Remove(recorded)); err != nil {
		t.Fatal(err)
	}
	return decode[T](t, data)
}
