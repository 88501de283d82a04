package initcmd

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"tercet.dev/tercet/cmd/tercet/internal/project/clientcopy"
)

// existingCopies returns the current files for each copy of a client library that the project has.
func (p project) existingCopies() (*scaffold, error) {
	s := newScaffold(p, "")
	if p.has("package.json") {
		node, err := readNodeProject(p)
		if err != nil {
			return nil, err
		}
		// The project may have got a src folder or a tsconfig.json since its copy was made.
		for _, node.root = range []string{"", "src/", "server/", "src/server/"} {
			for _, node.typeScript = range []bool{true, false} {
				if c := node.library(usual); c.Worker || c.Push {
					s.addLibrary(node.root, c.Files())
					break // JavaScript beside TypeScript is its compiled output
				}
			}
		}
	}
	for _, pattern := range []string{"", "*/", "src/*/"} {
		found, _ := fs.Glob(os.DirFS(p.dir), pattern+clientcopy.PythonFolder+"/__init__.py") // the pattern is valid
		for _, name := range found {
			if strings.Contains(p.text(name), "tercet init") {
				s.addLibrary(path.Dir(path.Dir(name)), clientcopy.Python())
			}
		}
	}
	return s, nil
}

// Outdated reports whether `tercet init --update` has a newer client library for the project in dir.
func Outdated(dir string) bool {
	p := project{dir}
	s, err := p.existingCopies()
	return err == nil && slices.ContainsFunc(s.Files, func(f file) bool {
		if !p.has(f.Path) {
			return true
		}
		return !f.isCurrent(p) && isFromEarlierInit(p.text(f.Path))
	})
}

// isFromEarlierInit reports whether this version or an earlier one wrote a file, and nobody has edited it.
func isFromEarlierInit(text string) bool {
	origin := clientcopy.OriginOf(text)
	return origin == clientcopy.Replaceable || origin == clientcopy.TooOld
}

// update replaces the project's copies. Their modules depend on each other, so it replaces all or none.
func (p project) update(force bool) (*scaffold, error) {
	s, err := p.existingCopies()
	if err != nil {
		return nil, err
	}
	if len(s.Files) == 0 {
		return nil, fmt.Errorf("%s has no copy of a client library\nhint: tercet init writes one; "+
			"if the project depends on the package, update that with its package manager", p.dir)
	}
	if !force {
		if err := s.checkReplaceable(); err != nil {
			return nil, err
		}
	}
	for i := range s.Files {
		if err := s.Files[i].replace(p); err != nil {
			return nil, err
		}
	}
	s.Next = []string{}
	return s, s.removeObsolete()
}

func (s *scaffold) checkReplaceable() error {
	var edited []string
	for _, f := range s.Files {
		switch origin := clientcopy.OriginOf(s.project.text(f.Path)); {
		case origin == clientcopy.Newer:
			return fmt.Errorf("nothing was updated, because %s is from a later version of Tercet\n"+
				"hint: use that version, or add --force to go back to this one", f.Path)
		case origin == clientcopy.TooOld:
			return fmt.Errorf("nothing was updated, because %s is from a Tercet before %s\n"+
				"hint: if you have edited the copy, move your changes to files of your own; then add --force",
				f.Path, clientcopy.OldestVersion)
		case origin == clientcopy.User && s.project.has(f.Path):
			edited = append(edited, f.Path)
		}
	}
	if len(edited) > 0 {
		return fmt.Errorf("nothing was updated, because these files were edited, or are from a Tercet before %s:\n  %s\n"+
			"hint: move any changes to files of your own, then add --force",
			clientcopy.OldestVersion, strings.Join(edited, "\n  "))
	}
	return nil
}

// removeObsolete removes the modules that the library no longer has. One that may have been edited stays.
func (s *scaffold) removeObsolete() error {
	for _, folder := range s.libraryFolders() {
		entries, err := os.ReadDir(filepath.Join(s.project.dir, folder))
		if err != nil {
			return err
		}
		for _, entry := range entries {
			name := path.Join(folder, entry.Name())
			current := slices.ContainsFunc(s.Files, func(f file) bool { return f.Path == name })
			if current || !isFromEarlierInit(s.project.text(name)) {
				continue
			}
			if err := os.Remove(filepath.Join(s.project.dir, name)); err != nil {
				return err
			}
			s.Files = append(s.Files, file{Path: name, Change: "removed", library: true})
		}
	}
	return nil
}

func (s *scaffold) libraryFolders() (folders []string) {
	for _, f := range s.Files {
		if folder := f.libraryFolder(); folder != "" && !slices.Contains(folders, folder) {
			folders = append(folders, folder)
		}
	}
	return folders
}

// replace writes the file whether or not it exists. It renames, because a partial file would count as edited.
func (f *file) replace(p project) error {
	if err := f.write(p); err != nil || f.Change != "kept" {
		return err
	}
	name := filepath.Join(p.dir, f.Path)
	temporary := name + ".tercet-update"
	if err := os.WriteFile(temporary, []byte(f.content), 0o666); err != nil {
		return errors.Join(err, os.RemoveAll(temporary))
	}
	f.Change = "updated"
	return os.Rename(temporary, name)
}
