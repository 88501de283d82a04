package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"

	"tercet.dev/tercet/cmd/tercet/internal/local"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/api"
)

// The exit codes. Scripts branch on them: they never change.
const (
	ExitOK             = 0
	ExitFailure        = 1
	ExitUsage          = 2
	ExitNotFound       = 3
	ExitPrecondition   = 4
	ExitUnavailable    = 5
	ExitOutcomeUnknown = 6
)

// usageError is a mistake in the command line, the environment or the configuration file.
type usageError struct{ error }

func (e usageError) Unwrap() error { return e.error }

// Usage marks err as a usage error, which exits with ExitUsage. It returns nil for nil.
func Usage(err error) error {
	if err == nil {
		return nil
	}
	return usageError{err}
}

// codedError is an error whose exit code its origin knows better than its type tells.
type codedError struct {
	code int
	error
}

func (e codedError) Unwrap() error { return e.error }

// WithExit gives err an exit code.
func WithExit(code int, err error) error { return codedError{code, err} }

// ExitCode maps an error to the process's exit code.
func ExitCode(err error) int {
	var (
		usage  usageError
		coded  codedError
		answer *api.Error
		known  *errs.Error
		dial   *net.OpError
	)
	switch {
	case err == nil:
		return ExitOK
	case errors.As(err, &coded):
		return coded.code
	case errors.As(err, &usage), isCobraUsage(err):
		return ExitUsage
	case errors.As(err, &answer):
		return exitOfAnswer(answer)
	case errors.As(err, &known):
		return exitOf(known.Code)
	case errors.Is(err, context.DeadlineExceeded):
		return ExitUnavailable
	case errors.As(err, &dial) && dial.Op == "dial":
		return ExitUnavailable
	}
	return ExitFailure
}

// exitOf maps a code of the catalogue. What the catalogue answers with 400 is a mistake of the command line.
func exitOf(c errs.Code) int {
	info := c.Info()
	switch {
	case c == errs.OK:
		return ExitOK
	case info.Outcome == errs.Unknown:
		return ExitOutcomeUnknown
	}
	return exitOfStatus(info.Status)
}

// exitOfStatus maps an HTTP status whose outcome is known.
func exitOfStatus(status int) int {
	switch status {
	case http.StatusBadRequest, http.StatusMethodNotAllowed, http.StatusRequestEntityTooLarge:
		return ExitUsage
	case http.StatusNotFound:
		return ExitNotFound
	case http.StatusConflict, http.StatusGone, http.StatusPreconditionFailed:
		return ExitPrecondition
	case http.StatusRequestTimeout, http.StatusTooManyRequests, http.StatusServiceUnavailable:
		return ExitUnavailable
	}
	return ExitFailure
}

// exitOfAnswer maps what a request ended with. The outcome comes first: whether something may have happened is what
// a script has to know above all.
func exitOfAnswer(e *api.Error) int {
	switch {
	case e.Outcome == errs.Unknown:
		return ExitOutcomeUnknown
	case e.Status == 0:
		return ExitUnavailable // no server could be reached
	}
	if code, ok := errs.ByName(e.Code); ok {
		return exitOf(code)
	}
	return exitOfStatus(e.Status)
}

// isCobraUsage recognises the mistakes that cobra reports without passing a hook: an unknown command, a flag that is missing.
func isCobraUsage(err error) bool {
	return strings.HasPrefix(err.Error(), "unknown command ") || strings.HasPrefix(err.Error(), "required flag(s) ")
}

// Describe is what a person reads: the error, and the way out where there is one.
func Describe(err error) string {
	text, hint := err.Error(), ""
	var answer *api.Error
	var known *errs.Error
	switch {
	case errors.As(err, &answer):
		hint = answer.Hint
		if hint == "" && answer.Status == 0 && answer.Outcome == errs.None {
			hint = "check that the cluster is running and that --server or the context names it; `tercet dev` starts a local one"
		}
		if answer.Outcome == errs.Unknown {
			text += "\noutcome unknown: the request may have been carried out"
		}
		if answer.RequestID != "" {
			text += "\nrequest " + answer.RequestID
		}
	case errors.As(err, &known):
		hint = cmp.Or(known.Hint, known.Code.Info().Hint)
	}
	if hint == "" {
		return text
	}
	return fmt.Sprintf("%s\nhint: %s", text, hint)
}

// FromLocal gives an error of the local cluster its exit code.
func FromLocal(err error) error {
	if errors.As(err, new(*local.PortError)) {
		return codedError{ExitPrecondition, err}
	}
	if exit, ok := errors.AsType[*local.ExitError](err); ok && exit.Code > 0 {
		return codedError{exit.Code, err}
	}
	return err
}
