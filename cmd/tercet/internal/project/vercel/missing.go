package vercel

import (
	"errors"
	"io/fs"
	"path"
	"slices"
	"strings"
)

// A MissingFile is a key of functions that has a queue trigger, and names no file of the project.
type MissingFile struct {
	Name string
	Line int
}

// MissingFiles returns the triggers' files that are gone. It skips patterns, which Parse checks.
func MissingFiles(data []byte, project fs.FS) (missing []MissingFile) {
	c, l, err := decode(data)
	if err != nil {
		return nil
	}
	for _, key := range l.patterns {
		if slices.ContainsFunc(c.Functions[key].triggers(), trigger.queue) && !isPattern(key) && gone(key, project) {
			missing = append(missing, MissingFile{key, l.line("functions", key)})
		}
	}
	return missing
}

// gone reports whether the project has routes of a file's kind, but not that one. It is false for a vercel.json that was copied without
// its source, and for a file that keeps its route with another extension or on the other side of src/. A name without an extension is
// a route that no file defines, as in FastAPI and Django.
func gone(file string, project fs.FS) bool {
	mayExist := func(name string) bool {
		return slices.ContainsFunc([]string{name, "src/" + name}, func(name string) bool {
			_, err := fs.Stat(project, name)
			return !errors.Is(err, fs.ErrNotExist)
		})
	}
	file = strings.TrimPrefix(cleanPath(file), "src/")
	roots := []string{"app", "pages"}
	if root, _, _ := strings.Cut(file, "/"); !slices.Contains(roots, root) {
		roots = []string{root}
	}
	if path.Ext(file) == "" || mayExist(file) || !slices.ContainsFunc(roots, mayExist) {
		return false
	}
	stem := strings.TrimSuffix(file, path.Ext(file))
	return !slices.ContainsFunc(extensions, func(ext string) bool { return mayExist(stem + ext) })
}
