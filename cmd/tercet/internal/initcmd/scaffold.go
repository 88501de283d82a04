package initcmd

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strings"

	"tercet.dev/tercet/cmd/tercet/internal/project/clientcopy"
)

const (
	manifestFile = "tercet.yaml"
	triggersFile = "tercet.triggers.json"
	sampleTopic  = "orders"
	sampleGroup  = "process-order"
)

// A scaffold is what a project needs to use Tercet.
type scaffold struct {
	Files []file `json:"files"`
	// Edits are the changes that the user has to make to existing files.
	Edits []string `json:"edits,omitempty"`
	// Next are the commands that lead to a handled message.
	Next []string `json:"next"`

	project project
	// source is the application's name in the cluster, and topic one that it handles.
	source, topic string
	// deploy is the text that leads to production.
	deploy string
}

// newScaffold starts the scaffold of an application. Without a name, that has its directory's.
func newScaffold(p project, name string) *scaffold {
	words := regexp.MustCompile(`[\pL\pM\pN_]+`).FindAllString(cmp.Or(name, filepath.Base(p.dir)), -1)
	return &scaffold{project: p, source: cmp.Or(strings.Join(words, "-"), "app"), topic: sampleTopic}
}

type file struct {
	Path string `json:"path"`
	// Change is created, unchanged, updated, or kept for an existing file with other content. With --update, it can
	// also be removed.
	Change string `json:"change"`

	content string
	// library is set for the files of a client library's copy.
	library bool
	// replaces is set if content is the existing file with an addition.
	replaces bool
}

func (f *file) isCurrent(p project) bool {
	return strings.ReplaceAll(p.text(f.Path), "\r\n", "\n") == f.content
}

// libraryFolder returns the library's own folder, or "" if the file is not in one.
func (f *file) libraryFolder() string {
	folder := path.Dir(f.Path)
	if f.library && (strings.HasSuffix(folder, clientcopy.JavaScriptFolder) || strings.HasSuffix(folder, clientcopy.PythonFolder)) {
		return folder
	}
	return ""
}

func (s *scaffold) addLibrary(root string, files []clientcopy.File) {
	for _, f := range files {
		s.Files = append(s.Files, file{Path: path.Join(root, f.Path), content: f.Content, library: true})
	}
}

func (s *scaffold) add(path, content string) {
	s.Files = append(s.Files, file{Path: path, content: content})
}

// write creates the file unless it exists and is to be kept, and sets its Change.
func (f *file) write(p project) error {
	path := filepath.Join(p.dir, f.Path)
	if f.replaces {
		f.Change = "updated"
		return os.WriteFile(path, []byte(f.content), 0o666)
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o777); err != nil {
		return err
	}
	out, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o666)
	if errors.Is(err, fs.ErrExist) {
		f.Change = "kept"
		if f.isCurrent(p) {
			f.Change = "unchanged"
		}
		return nil
	} else if err != nil {
		return err
	}
	_, err = out.WriteString(f.content)
	if err := errors.Join(err, out.Close()); err != nil {
		os.Remove(path) // the next run would keep a partial file
		return err
	}
	f.Change = "created"
	return nil
}
