package console

import (
	"net/url"
	"slices"
	"strconv"
	"strings"

	"tercet.dev/tercet/internal/errs"
)

// params reads query parameters and keeps the first error.
type params struct {
	url.Values
	err error
}

func (p *params) number(name string, fallback, low, high int) int {
	if p.Get(name) == "" {
		return fallback
	}
	n, err := strconv.Atoi(p.Get(name))
	if err != nil || n < low || n > high {
		p.fail("%s must be a whole number from %d to %d", name, low, high)
		return fallback
	}
	return n
}

// choice returns the value of a query parameter that must be one of options. The first option is the default.
func (p *params) choice(name string, options ...string) string {
	value := p.Get(name)
	if value != "" && !slices.Contains(options, value) {
		p.fail("%s must be one of %s", name, strings.Join(options, ", "))
	} else if value != "" {
		return value
	}
	return options[0]
}

func (p *params) fail(format string, args ...any) {
	if p.err == nil {
		p.err = errs.New(errs.BadRequest, format, args...)
	}
}

// escape encodes a name for a path segment or a query. A Valkey key can be any bytes, which JSON cannot carry, so responses give
// each name in this form too.
func escape(name string) string { return strings.ReplaceAll(url.QueryEscape(name), "+", "%20") }

func unescape(escaped string) string {
	name, _ := url.QueryUnescape(escaped) // invalid input yields "", which matches no name
	return name
}
