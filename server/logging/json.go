package logging

import (
	"encoding"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"
)

// New is hclog.New with two rules for JSON lines, which also cover the lines of libraries. A value that
// has a String method is written as that string, except for durations. Once With has set the field
// node, a line's own field of that name becomes member.
func New(o *hclog.LoggerOptions) hclog.Logger {
	if !o.JSONFormat {
		return hclog.New(o)
	}
	return &jsonLogger{Logger: hclog.New(o)}
}

type jsonLogger struct {
	hclog.Logger
	node string
}

// fields applies the rules to pairs of keys and values. It also returns the value of the field node.
func (l *jsonLogger) fields(args []any) (_ []any, node string) {
	args, node = slices.Clone(args), l.node
	for i := 0; i+1 < len(args); i += 2 {
		switch args[i+1].(type) {
		case time.Duration, error, json.Marshaler, encoding.TextMarshaler:
		case fmt.Stringer:
			args[i+1] = fmt.Sprint(args[i+1]) // unlike String, it accepts a nil pointer
		}
		if args[i] != "node" {
			continue
		}
		if name := fmt.Sprint(args[i+1]); node == "" {
			node = name
		} else if name != node {
			args[i] = "member"
		}
	}
	return args, node
}

// Log implements hclog.Logger.
func (l *jsonLogger) Log(level hclog.Level, msg string, args ...any) {
	if level >= l.GetLevel() {
		args, _ = l.fields(args)
		l.Logger.Log(level, msg, args...)
	}
}

// Trace implements hclog.Logger.
func (l *jsonLogger) Trace(msg string, args ...any) { l.Log(hclog.Trace, msg, args...) }

// Debug implements hclog.Logger.
func (l *jsonLogger) Debug(msg string, args ...any) { l.Log(hclog.Debug, msg, args...) }

// Info implements hclog.Logger.
func (l *jsonLogger) Info(msg string, args ...any) { l.Log(hclog.Info, msg, args...) }

// Warn implements hclog.Logger.
func (l *jsonLogger) Warn(msg string, args ...any) { l.Log(hclog.Warn, msg, args...) }

// Error implements hclog.Logger.
func (l *jsonLogger) Error(msg string, args ...any) { l.Log(hclog.Error, msg, args...) }

// With implements hclog.Logger.
func (l *jsonLogger) With(args ...any) hclog.Logger {
	args, node := l.fields(args)
	return &jsonLogger{l.Logger.With(args...), node}
}

// Named implements hclog.Logger.
func (l *jsonLogger) Named(name string) hclog.Logger {
	return &jsonLogger{l.Logger.Named(name), l.node}
}

// ResetNamed implements hclog.Logger.
func (l *jsonLogger) ResetNamed(name string) hclog.Logger {
	return &jsonLogger{l.Logger.ResetNamed(name), l.node}
}
