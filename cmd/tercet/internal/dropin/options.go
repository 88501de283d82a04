// Package dropin lets a node start in place of valkey-server in a container: it reads that program's
// options, and checks the volume that it would have used.
package dropin

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/internal/input/problems"
	"tercet.dev/tercet/internal/kv"
	"tercet.dev/tercet/internal/kv/keyevent"
)

// Options are those of a valkey-server command line. A field is empty if its option is absent.
type Options struct {
	Password, Host, Port, Dir string
	// LogLevel is one of Tercet's levels.
	LogLevel  string
	KeyEvents *keyevent.Flags
	// ignored names the options that have no effect, in the order of their first use.
	ignored []string
}

const (
	alwaysSynced  = "every write is on disk before its reply"
	neverEvicted  = "keys are stored on disk and never evicted"
	neverTimedOut = "idle connections stay open, and dead ones are detected"
)

// withoutEffect gives the reason for each option that is accepted and ignored.
var withoutEffect = map[string]string{
	"appendonly": alwaysSynced, "appendfsync": alwaysSynced, "save": alwaysSynced, "stop-writes-on-bgsave-error": alwaysSynced,
	"maxmemory": neverEvicted, "maxmemory-policy": neverEvicted,
	"timeout": neverTimedOut, "tcp-keepalive": neverTimedOut,
	"protected-mode": "only TERCET_INSECURE=true allows use without a password",
	"databases":      fmt.Sprintf("there are always %d", kv.Databases),
}

var logLevels = map[string]string{"debug": "debug", "verbose": "info", "notice": "info", "warning": "warn", "nothing": "error"}

// Parse reads the arguments of valkey-server. Its errors name every option that it refuses, and show no password.
func Parse(args []string) (Options, error) {
	var o Options
	var directives [][]string
	for _, arg := range args {
		switch last := len(directives) - 1; {
		case strings.HasPrefix(arg, "--"):
			words, err := split(arg)
			if err != nil {
				return o, err
			}
			directives = append(directives, words)
		case last < 0:
			return o, fmt.Errorf("the configuration file %q is not supported\nhint: pass its settings as options, such as --requirepass PASSWORD", arg)
		default:
			directives[last] = append(directives[last], arg)
		}
	}
	var invalid problems.List
	for _, words := range directives {
		name, _, assigned := strings.Cut(strings.ToLower(words[0][2:]), "=")
		if assigned {
			invalid.Addf("--%s: write a space before the value, not =", name)
		} else {
			invalid.Wrap("--"+name, o.set(name, words[1:]))
		}
	}
	return o, invalid.Err()
}

// split divides an argument such as `--requirepass "a b"`, which Testcontainers passes, by the rules of an inline command.
func split(arg string) (words []string, _ error) {
	parsed, err := resp.NewReader(strings.NewReader(strings.ReplaceAll(arg, "\n", " ")+"\n"), func(int) bool { return true }).Next()
	if err != nil {
		name, _, _ := strings.Cut(strings.Fields(arg)[0], "=")
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	for _, word := range parsed {
		words = append(words, string(word))
	}
	return words, nil
}

func (o *Options) set(name string, values []string) error {
	value := strings.Join(values, " ")
	switch name {
	case "requirepass": // Compose leaves no value for an empty variable
		if len(values) > 1 {
			return errors.New("want one value; quote a password that has spaces")
		}
		o.Password = value
	case "port":
		if port, err := strconv.ParseUint(value, 10, 16); err != nil || port == 0 {
			return errors.New("want a number from 1 to 65535")
		}
		o.Port = value
	case "bind":
		return o.bind(strings.Fields(value))
	case "dir":
		if len(values) != 1 || value == "" {
			return errors.New("want one directory")
		}
		o.Dir = value
	case "loglevel":
		o.LogLevel = logLevels[strings.ToLower(value)]
		if o.LogLevel == "" {
			return errors.New("want debug, verbose, notice, warning or nothing")
		}
	case keyevent.Parameter:
		flags, err := keyevent.Parse(value)
		o.KeyEvents = &flags
		return err
	case "databases":
		if n, err := strconv.Atoi(value); err != nil || n < 1 || n > kv.Databases {
			return fmt.Errorf("want a number from 1 to %d", kv.Databases)
		}
		fallthrough
	default:
		if withoutEffect[name] == "" {
			return errors.New("this option of valkey-server is not supported")
		}
		if !slices.Contains(o.ignored, name) {
			o.ignored = append(o.ignored, name)
		}
	}
	return nil
}

func (o *Options) bind(hosts []string) error {
	if slices.Contains(hosts, "*") || slices.Contains(hosts, "0.0.0.0") {
		hosts = []string{"0.0.0.0"}
	}
	o.Host = strings.Join(hosts, " ")
	if _, err := netip.ParseAddr(o.Host); err != nil {
		return errors.New("want one IP address, or 0.0.0.0 for all")
	}
	return nil
}

// Notice says which of the options have no effect and why, or returns "".
func (o *Options) Notice() string {
	var reasons []string
	flags := map[string][]string{}
	for _, name := range o.ignored {
		reason := withoutEffect[name]
		if flags[reason] == nil {
			reasons = append(reasons, reason)
		}
		flags[reason] = append(flags[reason], "--"+name)
	}
	if reasons == nil {
		return ""
	}
	for i, reason := range reasons {
		reasons[i] = strings.Join(flags[reason], ", ") + " (" + reason + ")"
	}
	return "these options have no effect in Tercet: " + strings.Join(reasons, "; ")
}
