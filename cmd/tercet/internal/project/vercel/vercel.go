// Package vercel reads the queue triggers of a vercel.json: which consumer groups there are, and under which paths an
// application answers for them.
package vercel

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"path"
	"reflect"
	"slices"
	"strings"

	"tercet.dev/tercet/internal/input/routefile"
	"tercet.dev/tercet/internal/input/userfile"
)

// Trigger types.
const (
	V2Beta = "queue/v2beta"
	V1Beta = "queue/v1beta"
)

// Consumer is one trigger of one function.
type Consumer struct {
	// File is the function's path as it stands in the project.
	File string
	// Group is the consumer group: derived from the path, or given (v1beta).
	Group string
	// Route is the path under which the application answers.
	Route string
	Type  string
	Topic string
	// Numbers that were not given are nil.
	RetryAfterSeconds, InitialDelaySeconds, MaxConcurrency, MaxDeliveries *int64
}

// config is the part of a vercel.json that matters here. The rest is Vercel's and is passed over.
type config struct {
	Functions map[string]function `json:"functions"`
}

type function struct {
	Triggers []trigger `json:"triggers"`
	// Experimental is the former name of Triggers.
	Experimental []trigger `json:"experimentalTriggers"`
}

// triggers returns those of both lists. One that is in both counts once.
func (f function) triggers() []trigger {
	all := slices.Clone(f.Triggers)
	for _, t := range f.Experimental {
		if !slices.ContainsFunc(f.Triggers, func(other trigger) bool { return reflect.DeepEqual(t, other) }) {
			all = append(all, t)
		}
	}
	return all
}

// placeOf returns the list and the index of one of f.triggers.
func (f function) placeOf(t trigger, i int) (list string, index int) {
	if i < len(f.Triggers) {
		return "triggers", i
	}
	if len(f.Triggers) > 0 {
		i = slices.IndexFunc(f.Experimental, func(other trigger) bool { return reflect.DeepEqual(t, other) })
	}
	return "experimentalTriggers", i
}

// A trigger's numbers may be quoted.
type trigger struct {
	Type                string `json:"type"`
	Topic               string `json:"topic"`
	Consumer            string `json:"consumer"`
	RetryAfterSeconds   any    `json:"retryAfterSeconds"`
	InitialDelaySeconds any    `json:"initialDelaySeconds"`
	MaxConcurrency      any    `json:"maxConcurrency"`
	MaxDeliveries       any    `json:"maxDeliveries"`
}

func (t trigger) queue() bool { return strings.HasPrefix(t.Type, "queue/") }

// decode reads the file. Its errors name the line.
func decode(data []byte) (c config, l *layout, err error) {
	if len(bytes.TrimSpace(data)) == 0 {
		return c, nil, errors.New("not a vercel.json: the file is empty")
	}
	if line, err := userfile.JSONSyntax(data); err != nil {
		return c, nil, fmt.Errorf("line %d: %w", line, err)
	}
	if wrong, ok := errors.AsType[*json.UnmarshalTypeError](json.Unmarshal(data, &c)); ok {
		what, want := wrong.Field[strings.LastIndex(wrong.Field, ".")+1:], "object, { … }"
		switch wrong.Type {
		case reflect.TypeFor[config]():
			return c, nil, fmt.Errorf("not a vercel.json: want a JSON object, found a JSON %s", wrong.Value)
		case reflect.TypeFor[function]():
			what = "a function"
		case reflect.TypeFor[trigger]():
			what = "a trigger"
		case reflect.TypeFor[[]trigger]():
			want = "array, [{ … }]"
		case reflect.TypeFor[string]():
			want = "string"
		}
		return c, nil, fmt.Errorf("line %d: %s must be a JSON %s, not a JSON %s", userfile.LineAt(data, int(wrong.Offset)), what, want, wrong.Value)
	}
	l, err = readLayout(data)
	return c, l, err
}

// Parse reads a vercel.json. Patterns among its functions are matched against the files of the project, which may be
// nil for a project that is not at hand: then only paths without wildcards are understood. All problems are reported
// at once.
func Parse(data []byte, project fs.FS) ([]Consumer, error) {
	c, l, err := decode(data)
	if err != nil {
		return nil, err
	}
	var out []Consumer
	var problems []error
	for i, pattern := range l.patterns {
		triggers := c.Functions[pattern].triggers()
		if !slices.ContainsFunc(triggers, trigger.queue) {
			continue
		}
		problem := func(err error, at ...any) {
			line := l.line(append([]any{"functions", pattern}, at...)...)
			problems = append(problems, fmt.Errorf("line %d: functions: %q: %w", line, pattern, err))
		}
		files, err := expand(pattern, project)
		if err != nil {
			problem(err)
		}
		for _, file := range files {
			if slices.ContainsFunc(l.patterns[:i], func(before string) bool { return fits(before, file) }) {
				continue
			}
			route, err := Route(file)
			if err != nil {
				problem(err)
				continue
			}
			for j, t := range triggers {
				if !t.queue() { // cron jobs and whatever comes
					continue
				}
				consumer, key, err := t.consumer(file, route)
				if err == nil && t.Type == V2Beta && slices.ContainsFunc(triggers[:j], func(before trigger) bool { return before.Type == V2Beta }) {
					err = fmt.Errorf("a function has one trigger of type %s; its group's name comes from its path", V2Beta)
				}
				if err != nil {
					list, index := c.Functions[pattern].placeOf(t, j)
					problem(err, list, index, key)
					continue
				}
				out = append(out, consumer)
			}
		}
	}
	return out, errors.Join(problems...)
}

// consumer checks a queue trigger of a file. With an error, it returns the key that is wrong.
func (t trigger) consumer(file, route string) (c Consumer, key string, err error) {
	c = Consumer{File: file, Route: route, Type: t.Type, Topic: t.Topic, Group: t.Consumer}
	switch star := strings.IndexByte(t.Topic, '*'); {
	case t.Type != V2Beta && t.Type != V1Beta:
		return c, "type", fmt.Errorf("trigger type %q is not known; want %s or %s", t.Type, V2Beta, V1Beta)
	case t.Type == V2Beta && t.Consumer != "":
		return c, "consumer", fmt.Errorf("consumer belongs to %s; with %s the group's name comes from the function's path", V1Beta, V2Beta)
	case t.Type == V1Beta && t.Consumer == "":
		return c, "consumer", fmt.Errorf("a trigger of type %s needs a consumer", V1Beta)
	case t.Topic == "":
		return c, "topic", errors.New("a trigger needs a topic")
	case star >= 0 && star != len(t.Topic)-1:
		return c, "topic", fmt.Errorf("topic %q: one * at the end is understood, and none elsewhere", t.Topic)
	case t.Type == V2Beta:
		c.Group = Group(file)
	}
	for _, n := range []struct {
		name  string
		from  any
		to    **int64
		least float64
		whole bool
		want  string
	}{
		{"retryAfterSeconds", t.RetryAfterSeconds, &c.RetryAfterSeconds, math.SmallestNonzeroFloat64, false, "more than 0"},
		{"initialDelaySeconds", t.InitialDelaySeconds, &c.InitialDelaySeconds, 0, false, "0 or more"},
		{"maxConcurrency", t.MaxConcurrency, &c.MaxConcurrency, 1, true, "a whole number from 1"},
		{"maxDeliveries", t.MaxDeliveries, &c.MaxDeliveries, 1, true, "a whole number from 1"},
	} {
		if n.from == nil {
			continue
		}
		v, ok := n.from.(float64)
		if text, quoted := n.from.(string); quoted {
			v, ok = userfile.ParseNumber(text)
		}
		if !ok {
			return c, n.name, fmt.Errorf("%s must be a number, such as 30, without a unit or separators", n.name)
		}
		if v < n.least || v > math.MaxInt32 || n.whole && v != math.Trunc(v) {
			return c, n.name, fmt.Errorf("%s %v is out of range; want %s, up to %d", n.name, v, n.want, math.MaxInt32)
		}
		// Seconds are whole here: never sooner than asked for.
		*n.to = new(int64(math.Ceil(v)))
	}
	return c, "", nil
}

// Group returns the consumer group of a function's file.
func Group(file string) string { return routefile.Group(file) }

// extensions are those of files that Next.js and Vercel make routes of.
var extensions = []string{".ts", ".tsx", ".js", ".jsx", ".mjs", ".mts", ".cjs", ".cts"}

// Route returns the path under which a function's file is served: app/api/x/route.ts → /api/x, pages/api/x.ts →
// /api/x, api/x.ts → /api/x, and likewise for SvelteKit and Nuxt, each also below src/.
func Route(file string) (string, error) {
	clean := cleanPath(file)
	if clean == "." || clean == "" || strings.HasPrefix(file, "../") {
		return "", fmt.Errorf("%q is no path of a function", file)
	}
	ext := path.Ext(clean)
	parts := strings.Split(strings.TrimSuffix(clean, ext), "/")
	if len(parts) > 1 && parts[0] == "src" {
		parts = parts[1:]
	}
	known := slices.Contains(extensions, ext)
	hidesUnderscores := known && (parts[0] == "app" || parts[0] == "api")
	switch kind := parts[0]; {
	case kind == "app" && known:
		last := len(parts) - 1
		if parts[last] != "route" {
			return "", fmt.Errorf("%q is no route: below app/, files named route answer requests", file)
		}
		parts = parts[1:last]
	case kind == "pages" && known && len(parts) > 2 && parts[1] == "api":
		parts = withoutIndex(parts[1:])
	case kind == "pages" && known:
		return "", fmt.Errorf("%q is a page; functions are below pages/api/", file)
	case kind == "api" && len(parts) > 1:
		// Functions of any language.
		parts = withoutIndex(parts)
	case kind == "routes" && known && parts[len(parts)-1] == "+server":
		parts = parts[1 : len(parts)-1]
	case kind == "server" && known && len(parts) > 2 && (parts[1] == "api" || parts[1] == "routes"):
		// In Nuxt, a file's name can end with the one method that it serves.
		name := &parts[len(parts)-1]
		if slices.Contains([]string{".get", ".head", ".put", ".patch", ".delete", ".options"}, path.Ext(*name)) {
			return "", fmt.Errorf("%q does not serve POST, which a push uses", file)
		}
		*name = strings.TrimSuffix(*name, ".post")
		parts = withoutIndex(parts[1:])
		if parts[0] == "routes" {
			parts = parts[1:]
		}
	default:
		return "", fmt.Errorf("cannot tell which route %q is served under; known are app/**/route.ts, pages/api/**, api/**, "+
			"routes/**/+server.ts, server/api/** and server/routes/**, each also below src/", file)
	}
	var route strings.Builder
	for _, p := range parts {
		switch {
		case strings.HasPrefix(p, "(.") || strings.HasPrefix(p, "@"):
			return "", fmt.Errorf("%q: a parallel or intercepting route has no path of its own", file)
		case strings.HasPrefix(p, "(") && strings.HasSuffix(p, ")"):
			continue // a route group
		case strings.HasPrefix(p, "[["), strings.HasPrefix(p, "["):
			return "", fmt.Errorf("%q: a dynamic segment (%s) has no single path", file, p)
		case p == "":
			continue
		case strings.HasPrefix(p, "_") && hidesUnderscores:
			return "", fmt.Errorf("%q: %s is a private folder, which is not served", file, p)
		}
		route.WriteByte('/')
		route.WriteString(strings.ReplaceAll(p, "%5F", "_"))
	}
	if route.Len() == 0 {
		return "/", nil
	}
	return route.String(), nil
}

func cleanPath(file string) string { return path.Clean("/" + strings.ReplaceAll(file, `\`, "/"))[1:] }

func isPattern(key string) bool { return strings.ContainsAny(key, "*?{") }

// withoutIndex drops a last part that names its folder.
func withoutIndex(parts []string) []string {
	if last := len(parts) - 1; last > 0 && parts[last] == "index" {
		return parts[:last]
	}
	return parts
}

// expand returns the files that a key of functions stands for.
func expand(pattern string, project fs.FS) ([]string, error) {
	if project != nil {
		// [id] is a folder in Next.js before it is a class of characters.
		if info, err := fs.Stat(project, strings.TrimPrefix(path.Clean("/"+pattern), "/")); err == nil && !info.IsDir() {
			return []string{pattern}, nil
		}
	}
	if !isPattern(pattern) {
		return []string{pattern}, nil
	}
	if project == nil {
		return nil, errors.New("a pattern needs the project's files to be matched against")
	}
	var files []string
	err := fs.WalkDir(project, ".", func(p string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && (d.Name() == "node_modules" || p != "." && strings.HasPrefix(d.Name(), ".")):
			return fs.SkipDir
		case !d.IsDir() && fits(pattern, p):
			files = append(files, p)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	if len(files) == 0 {
		return nil, errors.New("no file of the project matches the pattern")
	}
	return files, nil
}

// fits reports whether a pattern stands for a file, which may be below src/.
func fits(pattern, file string) bool {
	return pattern == file || matchAny(pattern, file) || matchAny(pattern, strings.TrimPrefix(file, "src/"))
}

// alternativesMax bounds what braces in a pattern multiply to.
const alternativesMax = 1000

// matchAny matches a pattern with {a,b} in it.
func matchAny(pattern, name string) bool {
	for _, p := range braces(pattern) {
		if matchParts(strings.Split(p, "/"), strings.Split(name, "/")) {
			return true
		}
	}
	return false
}

// braces lists what the alternatives of a pattern multiply to.
func braces(pattern string) []string {
	out := []string{""}
	for pattern != "" {
		open := strings.IndexByte(pattern, '{')
		end := strings.IndexByte(pattern, '}')
		if open < 0 || end < open {
			for i := range out {
				out[i] += pattern
			}
			return out
		}
		var next []string
		for alternative := range strings.SplitSeq(pattern[open+1:end], ",") {
			for _, o := range out {
				if len(next) == alternativesMax {
					return next
				}
				next = append(next, o+pattern[:open]+alternative)
			}
		}
		out, pattern = next, pattern[end+1:]
	}
	return out
}

// matchParts matches path segments; ** stands for any number of them.
func matchParts(pattern, name []string) bool {
	for len(pattern) > 0 {
		if pattern[0] == "**" {
			for len(pattern) > 1 && pattern[1] == "**" {
				pattern = pattern[1:]
			}
			for i := 0; i <= len(name); i++ {
				if matchParts(pattern[1:], name[i:]) {
					return true
				}
			}
			return false
		}
		if len(name) == 0 {
			return false
		}
		if ok, err := path.Match(pattern[0], name[0]); err != nil || !ok {
			return false
		}
		pattern, name = pattern[1:], name[1:]
	}
	return len(name) == 0
}
