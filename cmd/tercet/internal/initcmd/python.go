package initcmd

import "errors"

func planPython(project, mode) (*scaffold, error) {
	return nil, errors.New("tercet init does not support Python projects")
}
