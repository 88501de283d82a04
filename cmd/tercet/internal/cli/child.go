package cli

import (
	"errors"
	"os/exec"
	"strings"
)

// ErrorPrefix begins the line on stderr with which this program reports its failure.
const ErrorPrefix = "tercet: "

// FromChild turns the failure of a child process of this program into the error that the child has reported, with its exit
// code. Other errors, such as death by a signal, stay as they are.
func FromChild(err error, stderr string) error {
	exit, ok := errors.AsType[*exec.ExitError](err)
	if !ok || exit.ExitCode() <= 0 {
		return err
	}
	message, _, _ := strings.Cut(strings.TrimSpace(stderr), "\nTry: ")
	return WithExit(exit.ExitCode(), errors.New(strings.TrimPrefix(message, ErrorPrefix)))
}
