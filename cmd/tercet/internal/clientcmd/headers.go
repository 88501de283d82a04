package clientcmd

import (
	"maps"
	"slices"
	"strings"

	"tercet.dev/tercet/internal/input/problems"
	"tercet.dev/tercet/internal/input/userfile"
	"tercet.dev/tercet/server/wire"
)

// manifestHeaders are the headers that an entry's pushes carry.
type manifestHeaders map[string]secret

// read returns wire.Subscription.Headers. It is nil without any.
func (h manifestHeaders) read(file, dir string, getenv func(string) (string, bool)) (*map[string]string, error) {
	if len(h) == 0 {
		return nil, nil
	}
	var invalid problems.List
	values := map[string]string{}
	for _, name := range slices.Sorted(maps.Keys(h)) {
		from := h[name]
		value, err := from.read(dir, getenv, userfile.Secret)
		invalid.AddIf(err != nil, "%s:%d: headers: %s: %w", file, from.line, name, err)
		invalid.AddIf(name == "env" || name == "file", "%s:%d: headers: name the header, as in {x-api-key: {env: API_KEY}}", file, from.line)
		values[name] = value
	}
	return &values, invalid.Err()
}

func headerNames(s *wire.Subscription) string {
	if s.HeaderNames == nil {
		return ""
	}
	return strings.Join(*s.HeaderNames, ", ")
}
