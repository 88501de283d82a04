package dropin

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/kv/keyevent"
	"tercet.dev/tercet/internal/input/userfile"
)

// obeyed lists the cases of parser.obey.
var obeyed = []string{"requirepass", "user", "port", "bind", "dir", "loglevel", "include", keyevent.Parameter}

var logLevels = map[string]string{"debug": "debug", "verbose": "info", "notice": "info", "warning": "warn", "nothing": "error"}

func (p *parser) apply(d directive) {
	var err error
	switch r, known := table[d.name]; {
	case d.file != "" && slices.Contains(obeyed, d.name) && len(d.values) == 0:
		err = errors.New(`want a value; write "" for an empty one`)
	case d.file != "" && d.name != "user" && len(d.values) > 1 && slices.ContainsFunc(d.values[1:], func(v string) bool { return strings.HasPrefix(v, "#") }) && r.refused == "":
		err = errors.New("a comment needs its own line; quote a value that has spaces")
	case known:
		err = p.ignore(d, r)
	case slices.Contains(obeyed, d.name):
		err = p.obey(d)
	default:
		err = unknown(d.name)
	}
	p.invalid.Wrap(d.label(), err)
}

func isDirective(name string) bool {
	_, known := table[name]
	return known || slices.Contains(obeyed, name)
}

func unknown(name string) error {
	if end := strings.IndexFunc(name, notInName); end == 0 {
		return errors.New("want a directive, such as: port 6379; a comment starts with #")
	} else if end > 0 && isDirective(name[:end]) {
		return fmt.Errorf("write a space before the value, not %+q", []rune(name[end:])[0])
	}
	if similar := userfile.Similar(name, append(slices.Sorted(maps.Keys(table)), obeyed...)); similar != "" {
		return fmt.Errorf("unknown directive; did you mean %s?", similar)
	}
	return errors.New("unknown directive")
}

func (p *parser) obey(d directive) error {
	value := strings.Join(d.values, " ")
	if d.file != "" && strings.HasPrefix(value, "${") && userfile.Variable(value) != "" {
		return fmt.Errorf("variables are not expanded in a file; write the value, or pass it as the option --%s", d.name)
	}
	switch d.name {
	case "requirepass": // Compose leaves no value for an empty variable
		if len(d.values) > 1 {
			return errors.New(`want one value; quote a password that has spaces: "two words"`)
		}
		p.Password, p.PasswordAt = value, d.label()
	case "user":
		return p.user(d)
	case "port":
		if port, err := strconv.ParseUint(value, 10, 16); err != nil || port == 0 {
			return errors.New("want a number from 1 to 65535")
		}
		p.Port = value
	case "bind":
		return p.bind(d)
	case "dir":
		if len(d.values) != 1 || value == "" {
			return errors.New("want one directory")
		}
		p.Dir, p.DirAt = value, d.label()
	case "include":
		if len(d.values) != 1 || value == "" {
			return errors.New("want one file or pattern")
		}
		return p.include(value)
	case "loglevel":
		p.LogLevel = logLevels[strings.ToLower(value)]
		if p.LogLevel == "" {
			return errors.New("want debug, verbose, notice, warning or nothing")
		}
	case keyevent.Parameter:
		flags, err := keyevent.Parse(value)
		p.KeyEvents = &flags
		return err
	}
	return nil
}

func (p *parser) ignore(d directive, r row) error {
	value := strings.Join(d.values, " ")
	if r.refused != "" && (r.harmless == "" || !strings.EqualFold(value, r.harmless)) {
		return errors.New("not supported: " + r.refused)
	}
	switch d.name {
	case "databases":
		if n, err := strconv.Atoi(value); err != nil || n < 1 || n > kv.Databases {
			return fmt.Errorf("want a number from 1 to %d", kv.Databases)
		}
	case "protected-mode":
		p.Protected = !strings.EqualFold(value, "no")
	case "dbfilename", "appendfilename", "appenddirname":
		p.DataFiles = append(p.DataFiles, value)
	}
	if !slices.ContainsFunc(p.ignored, func(earlier directive) bool { return earlier.name == d.name }) {
		p.ignored = append(p.ignored, d)
	}
	if r.refused != "" {
		return nil
	}
	return p.tolerate(d, checkForm(d, value))
}

// tolerate returns the error of a line, but adds that of an option to Malformed.
func (p *parser) tolerate(d directive, err error) error {
	if d.file == "" {
		p.Malformed.Wrap(d.label(), err)
		return nil
	}
	return err
}

type form struct {
	pattern *regexp.Regexp
	example string
}

func newForm(pattern, example string) form {
	return form{regexp.MustCompile(`(?i)^\s*(` + pattern + `)\s*$`), example}
}

// forms has the directives whose value may have several words.
var forms = map[string]form{
	"save":                              newForm(`(\d+\s+\d+\s*)*|""|''`, `60 1, or ""`),
	"client-output-buffer-limit":        newForm(`(\w+(\s+\d\w*){3}\s*)+`, "pubsub 32mb 8mb 60"),
	"oom-score-adj-values":              newForm(`(-?\d+\s*){3}`, "0 200 800"),
	"latency-tracking-info-percentiles": newForm(`[\d.\s]*`, "50 99"),
	"shutdown-on-sigint":                newForm(shutdownFlags, "save now"),
	"shutdown-on-sigterm":               newForm(shutdownFlags, "save now"),
}

const shutdownFlags = `((default|save|nosave|now|force|safe|failover)\s*)+`

// checkForm keeps another directive from being ignored as part of this one's value.
func checkForm(d directive, value string) error {
	if f, ok := forms[d.name]; ok {
		if !f.pattern.MatchString(value) {
			return errors.New("want a value such as " + f.example)
		}
	} else if len(d.values) != 1 || strings.Contains(value, " --") {
		return errors.New("want one value; quote one that has spaces")
	}
	return nil
}
