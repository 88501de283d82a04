package compat

import (
	"strconv"

	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/commands/operation"
	"tercet.dev/tercet/compat/resp"
)

// fail writes an error reply and returns the result with which a command builder reports invalid arguments.
func (c *conn) fail(text string) (operation.Op, bool) {
	c.planLocal(0)
	c.w.Error(text)
	return operation.Op{}, false
}

// integer reads an integer argument, or writes the error.
func (c *conn) integer(b []byte) (int64, bool) { return c.integerOr(b, argv.ErrNotInteger) }

func (c *conn) integerOr(b []byte, text string) (int64, bool) {
	n, ok := resp.ParseInt(b)
	if !ok {
		c.w.Error(text)
	}
	return n, ok
}

func lower(b []byte) string { return command.Lower(b) }

func is(b []byte, name string) bool { return command.Is(b, name) }

func itoa(n int64) string { return strconv.FormatInt(n, 10) }
