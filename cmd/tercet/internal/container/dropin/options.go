// Package dropin lets a node start in place of valkey-server in a container: it reads that program's options and
// configuration file, and finds and checks the volume that it would have used.
package dropin

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"tercet.dev/tercet/engine/kv/keyevent"
	"tercet.dev/tercet/internal/input/problems"
)

// Options are the settings of valkey-server. A field is empty if its directive is absent.
type Options struct {
	// File is the configuration file.
	File                string
	Password, Port, Dir string
	// PasswordAt is where Password is set, even if it is empty.
	PasswordAt string
	// Users has a line of an ACL file for each directive user.
	Users []string
	// DirAt is where Dir is set.
	DirAt string
	// Bind has the hosts to listen on. A leading - marks one that may be unavailable.
	Bind []string
	// Protected is protected-mode yes.
	Protected bool
	// LogLevel is one of Tercet's levels.
	LogLevel  string
	KeyEvents *keyevent.Flags
	// DataFiles are the names given to Valkey's data files.
	DataFiles []string
	// Malformed has the options that valkey-server would refuse. Tercet 0.7.0 accepted them, but they can hide a
	// misquoted --requirepass.
	Malformed problems.List
	// ignored has the first use of each directive that has no effect.
	ignored []directive
}

// directive is an option, or a line of a configuration file.
type directive struct {
	name   string
	values []string
	// file is empty for an option.
	file string
	line int
}

// label names the directive in a message. It stops at a character that no name has, since a password may follow.
// It omits an unknown name in a file, which may be a password on its own line.
func (d directive) label() string {
	name := d.name
	if end := strings.IndexFunc(name, notInName); end >= 0 {
		name = name[:end]
	}
	if d.file == "" {
		return "--" + name
	}
	if !isDirective(name) {
		return fmt.Sprintf("%s:%d", d.file, d.line)
	}
	return fmt.Sprintf("%s:%d: %s", d.file, d.line, name)
}

func notInName(r rune) bool {
	return (r < 'a' || r > 'z') && (r < '0' || r > '9') && r != '-' && r != '_'
}

// parser applies directives in order, so that the last one wins.
type parser struct {
	Options
	invalid problems.List
	// files counts the configuration files read.
	files int
}

// Parse reads the arguments of valkey-server: a configuration file or - for standard input, then options. Its errors name every
// directive that it refuses, and show no password.
func Parse(args []string) (Options, error) {
	var p parser
	if len(args) > 0 && !strings.HasPrefix(args[0], "--") {
		p.File, args = args[0], args[1:]
		p.invalid.Add(p.readFile(p.File))
	}
	var options []directive
	for _, arg := range args {
		switch last := len(options) - 1; {
		case strings.HasPrefix(arg, "--"):
			words, err := split(arg)
			if err != nil {
				return p.Options, fmt.Errorf("%s: %w", directive{name: strings.ToLower(arg[2:])}.label(), err)
			}
			options = append(options, directive{name: strings.ToLower(words[0][2:]), values: words[1:]})
		case last < 0:
			return p.Options, errors.New("only options may follow the configuration file, as in: valkey-server FILE --port 6380")
		default:
			options[last].values = append(options[last].values, arg)
		}
	}
	for _, d := range options {
		p.apply(d)
	}
	return p.Options, p.invalid.Err()
}

// Notice says which directives have no effect and why, or returns "".
func (o *Options) Notice() string {
	var reasons []string
	labels := map[string][]string{}
	file := ""
	for _, d := range o.ignored {
		reason := table[d.name].ignored
		if labels[reason] == nil {
			reasons = append(reasons, reason)
		}
		if file == "" {
			file = d.file
		}
		label := d.label()
		if d.file != "" && d.file == file {
			label = fmt.Sprintf("%s in line %d", d.name, d.line)
		}
		labels[reason] = append(labels[reason], label)
	}
	if reasons == nil {
		return ""
	}
	for i, reason := range reasons {
		reasons[i] = strings.Join(labels[reason], ", ") + " (" + reason + ")"
	}
	what := "options"
	if file != "" {
		what = "directives of " + file
	}
	return "these " + what + " have no effect in Tercet: " + strings.Join(reasons, "; ")
}

// obeyProtectedMode removes protected-mode from the notice.
func (o *Options) obeyProtectedMode() {
	o.ignored = slices.DeleteFunc(o.ignored, func(d directive) bool { return d.name == "protected-mode" })
}
