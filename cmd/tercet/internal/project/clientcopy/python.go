package clientcopy

import (
	"io/fs"
	"path"

	"tercet.dev/tercet/clients"
)

// PythonFolder is where the Python library goes.
const PythonFolder = "tercet_queue"

// Python returns a copy of the Python library.
func Python() (files []File) {
	const directives = "# flake8: noqa\n# pylint: skip-file\n# mypy: ignore-errors\n# isort: skip_file\n# fmt: off\n"
	modules, _ := fs.Glob(clients.Files, "python/src/tercet_queue/*.py") // the pattern is valid
	for _, module := range modules {
		files = append(files, File{path.Join(PythonFolder, path.Base(module)), marked("#", directives, source(module))})
	}
	return files
}
