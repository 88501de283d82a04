// Package problems collects validation errors, so that a user sees all of them at once.
package problems

import (
	"errors"
	"fmt"
)

// List is a list of validation errors. The zero value is empty.
type List []error

// Add appends err unless it is nil.
func (l *List) Add(err error) {
	if err != nil {
		*l = append(*l, err)
	}
}

// Addf appends an error made by [fmt.Errorf].
func (l *List) Addf(format string, args ...any) { l.Add(fmt.Errorf(format, args...)) }

// AddIf is Addf if invalid is true, and does nothing otherwise.
func (l *List) AddIf(invalid bool, format string, args ...any) {
	if invalid {
		l.Addf(format, args...)
	}
}

// Wrap appends "what: err" unless err is nil.
func (l *List) Wrap(what string, err error) { l.AddIf(err != nil, "%s: %w", what, err) }

// Err joins the errors. It returns nil if there are none.
func (l List) Err() error { return errors.Join(l...) }
