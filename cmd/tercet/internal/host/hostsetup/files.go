package hostsetup

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
	"tercet.dev/tercet/wal/disk"
)

// packagedConfig is the SHA-256 of /etc/tercet.yaml as the package installs it.
const packagedConfig = "9a55bfa6c2bb9d10dd1bccba4e113897f89791e5f273e567d494914c89c8b970"

const recordName = "setup.json"

// A record says which bundle a host has installed, and tells setup's files from edited ones.
type record struct {
	Directory string      `json:"directory"`
	Node      bundle.Node `json:"node"`
	Created   time.Time   `json:"created"`
	// Files has the SHA-256 of each file before and after the last run, either of which an interruption can leave.
	Files map[string][2]string `json:"files"`
	// Applied says which of the directory's changes the files have.
	Applied bundle.ChangeTimes `json:"applied,omitzero"`
}

// isOf reports whether the host was set up for the bundle's node, or for one that this replaces at the same address.
func (r *record) isOf(b *bundle.Bundle) bool {
	return r.Directory == b.Directory && r.Node.ID == b.Node.ID && r.Node.Host == b.Node.Host
}

func (h *Host) readRecord() (*record, error) {
	r := new(record)
	text, err := os.ReadFile(h.path(recordName))
	if err == nil {
		err = json.Unmarshal(text, r)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("reading %s: %w", h.path(recordName), err)
	}
	if r.Files == nil {
		r.Files = map[string][2]string{}
	}
	return r, nil
}

type file struct {
	path, content string
	// settings says that the node works with the user's version of the file, if that was derived from setup's.
	settings bool
	// public says that every user may read it.
	public bool
}

func hash(content string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(content))) }

// writeFiles writes nothing if it would have to overwrite an edited file. It reports whether the configuration changed.
func (h *Host) writeFiles(files []file, r *record, b *bundle.Bundle) (reconfigured bool, _ error) {
	var writes []file
	var edited []string
	for _, f := range files {
		content, err := os.ReadFile(f.path)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return false, err
		}
		found, wanted, known := hash(string(content)), hash(f.content), r.Files[f.path]
		switch {
		case err != nil || slices.Contains([]string{known[0], known[1], wanted, packagedConfig}, found):
			writes, r.Files[f.path] = append(writes, f), [2]string{found, wanted}
			reconfigured = reconfigured || f.path == h.Config && found != wanted
		case f.settings && r.isOf(b) && known[1] == wanted:
			h.note("keeping your version of %s", f.path)
		case f.settings && r.isOf(b) && known[1] != "":
			h.note("keeping your version of %s; compare it with the bundle's, in %[1]s.new", f.path)
			writes = append(writes, file{path: f.path + ".new", content: f.content})
		default:
			edited = append(edited, f.path)
		}
	}
	if edited != nil {
		return false, refuse("setup overwrites no file that you have written or edited; move away %s, and run it again",
			strings.Join(edited, ", "))
	}
	r.Directory, r.Node, r.Created = b.Directory, b.Node, b.Created
	err := h.writeRecord(r)
	for _, f := range writes {
		if err == nil {
			err = h.write(f)
		}
	}
	return reconfigured, err
}

func (h *Host) writeRecord(r *record) error {
	text, err := json.MarshalIndent(r, "", "  ")
	if err != nil {
		return err
	}
	return h.write(file{path: h.path(recordName), content: string(text) + "\n"})
}

// unedited reports whether a file is absent or as setup has written it, and returns the hash of its content.
func (r *record) unedited(path string) (found string, _ bool) {
	content, err := os.ReadFile(path)
	found = hash(string(content))
	return found, errors.Is(err, fs.ErrNotExist) || err == nil && (found == r.Files[path][0] || found == r.Files[path][1])
}

// rewrite stores a changed version of a file. A file that the user has edited still counts as edited afterwards.
func (h *Host) rewrite(path, content string, r *record) error {
	if found, unedited := r.unedited(path); unedited {
		r.Files[path] = [2]string{found, hash(content)}
		if err := h.writeRecord(r); err != nil {
			return err
		}
	}
	return h.write(file{path: path, content: content})
}

// write replaces a file atomically. The service's user can read it, but not change it.
func (h *Host) write(f file) error {
	mode, dirMode, group := fs.FileMode(0o600), fs.FileMode(0o700), -1
	if h.service != nil && f.public {
		mode, dirMode = 0o644, 0o755
	} else if h.service != nil {
		mode, dirMode, group = 0o640, 0o750, int(h.service.Gid)
	}
	dir := filepath.Dir(f.path)
	if _, err := os.Stat(dir); err != nil {
		if err := os.MkdirAll(dir, dirMode); err != nil {
			return err
		}
		if err := errors.Join(os.Chown(dir, -1, group), os.Chmod(dir, dirMode)); err != nil {
			return err
		}
	}
	temp, err := os.CreateTemp(dir, ".setup-*")
	if err != nil {
		return err
	}
	defer os.Remove(temp.Name())
	_, err = temp.WriteString(f.content)
	if err := errors.Join(err, temp.Chown(-1, group), temp.Chmod(mode), temp.Sync(), temp.Close()); err != nil {
		return err
	}
	if err := os.Rename(temp.Name(), f.path); err != nil {
		return err
	}
	return disk.OS().SyncDir(dir)
}
