package initcmd

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"tercet.dev/tercet/internal/input/userfile"
)

// A mode is how the user wants messages to reach the project.
type mode int

const (
	usual mode = iota // it depends on the project
	worker
	push
)

// A project is an application's directory.
type project struct{ dir string }

func openProject(dir string) (project, error) {
	dir, err := filepath.Abs(dir)
	if err == nil {
		_, err = os.ReadDir(dir)
	}
	return project{dir}, err
}

// plan decides on the project's files. It writes nothing.
func (p project) plan(m mode) (*scaffold, error) {
	python := p.has("pyproject.toml", "requirements.txt")
	if p.has("package.json") {
		node, err := readNodeProject(p)
		if err != nil {
			return nil, err
		}
		// Many Python projects have a package.json for their assets.
		if node.framework != "" || !python || p.onlyConfiguresPythonTools() {
			s, err := node.plan(m)
			if err == nil {
				node.requireNode(s)
			}
			return s, err
		}
	}
	switch {
	case python:
		return planPython(p, m)
	case m != worker:
		return nil, fmt.Errorf("%s has no package.json, pyproject.toml or requirements.txt; for another language, run tercet init --worker", p.dir)
	}
	s := newScaffold(p, "")
	s.addWorker("tercet", "receive", sampleTopic, "--group", sampleGroup, "--worker",
		"--exec-timeout", "5m", "--shutdown-timeout", "10s", "--exec", "cat")
	s.Edits = append(s.Edits, "Replace cat below with your command. It gets each message on standard input, and acknowledges it by exiting with 0.")
	return s, nil
}

// onlyConfiguresPythonTools reports whether pyproject.toml declares no project, and no other file does.
func (p project) onlyConfiguresPythonTools() bool {
	return !p.has("requirements.txt", "requirements", "setup.py", "Pipfile", "manage.py") &&
		firstGroup(`(?m)^\s*\[ *(project|build-system|tool\.poetry)\b`, p.text("pyproject.toml")) == ""
}

func (p project) read(name string) ([]byte, error) { return userfile.Read(filepath.Join(p.dir, name)) }

// text returns a file's content, or "" if it cannot be read.
func (p project) text(name string) string {
	data, _ := p.read(name)
	return string(data)
}

// has reports whether any of the files exists.
func (p project) has(names ...string) bool {
	return slices.ContainsFunc(names, func(name string) bool {
		_, err := os.Lstat(filepath.Join(p.dir, name))
		return err == nil
	})
}
