// Package systemd controls and inspects a service through systemctl and journalctl. Every call has a timeout.
package systemd

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// timeout is above the 60 s for which systemd lets a node stop.
const timeout = 90 * time.Second

// Control runs systemctl with arguments that are separated by spaces.
func Control(ctx context.Context, args string) error {
	_, err := run(ctx, "systemctl", strings.Fields(args)...)
	return err
}

func run(ctx context.Context, program string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Stderr, cmd.WaitDelay = &stderr, time.Second
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s %s: %w: %s", program, strings.Join(args, " "), cmp.Or(context.Cause(ctx), err),
			bytes.TrimSpace(stderr.Bytes()))
	}
	return string(out), nil
}

// A Service is the name of a unit.
type Service string

// Status is a service's state and definition.
type Status struct {
	// Invocation is the ID of the latest start, or empty.
	Invocation string
	// Active says that the process has reported that it is ready, and Exited that there is none.
	Active, Exited bool
	// ReadBytes is how much the process has read from storage, or 0 if that is unknown.
	ReadBytes int64
	// Command is ExecStart, with its variables unexpanded. It is empty if the unit does not exist.
	Command string
	// Environment has NAME=VALUE pairs, which those in EnvironmentFiles override.
	Environment, EnvironmentFiles []string
}

// Status asks systemd.
func (s Service) Status(ctx context.Context) (Status, error) {
	const properties = "InvocationID,ActiveState,SubState,MainPID,ExecStart,Environment,EnvironmentFiles"
	out, err := run(ctx, "systemctl", "show", "--property", properties, string(s))
	return parseStatus(out), err
}

var word = regexp.MustCompile(`"(?:[^"\\]|\\.)*"|\S+`)

func parseStatus(text string) (s Status) {
	for line := range strings.Lines(text) {
		switch name, value, _ := strings.Cut(strings.TrimSpace(line), "="); name {
		case "InvocationID":
			s.Invocation = value
		case "ActiveState":
			s.Active = value == "active" || value == "reloading"
		case "SubState":
			s.Exited = value == "failed" || strings.HasPrefix(value, "dead") || strings.HasPrefix(value, "auto-restart")
		case "MainPID":
			s.ReadBytes = readBytes(value)
		case "ExecStart":
			_, value, _ = strings.Cut(value, " argv[]=")
			s.Command, _, _ = strings.Cut(value, " ; ")
		case "Environment":
			for _, pair := range word.FindAllString(value, -1) {
				unquoted, _ := strconv.Unquote(pair) // only a pair with special characters is quoted
				s.Environment = append(s.Environment, cmp.Or(unquoted, pair))
			}
		case "EnvironmentFiles":
			if file, _, found := strings.Cut(value, " (ignore_errors="); found {
				s.EnvironmentFiles = append(s.EnvironmentFiles, file)
			}
		}
	}
	return s
}

// readBytes asks the kernel, because systemd counts a unit's reads only with IOAccounting.
func readBytes(pid string) int64 {
	text, _ := os.ReadFile("/proc/" + pid + "/io")
	_, rest, _ := strings.Cut(string(text), "\nread_bytes: ")
	value, _, _ := strings.Cut(rest, "\n")
	n, _ := strconv.ParseInt(value, 10, 64)
	return n
}

// Restart returns before the service has stopped, because a node's start has no time limit.
func (s Service) Restart(ctx context.Context) error {
	return Control(ctx, "restart --no-block "+string(s))
}

// Log returns the last lines that one start of the service, and systemd about it, have logged.
func (s Service) Log(ctx context.Context, invocation string, lines int) ([]string, error) {
	_, _ = run(ctx, "journalctl", "--sync") // without it, the last lines may be missing
	out, err := run(ctx, "journalctl", "--quiet", "--output=cat", "--lines="+strconv.Itoa(lines),
		"_SYSTEMD_INVOCATION_ID="+invocation, "+", "INVOCATION_ID="+invocation)
	return strings.FieldsFunc(out, func(r rune) bool { return r == '\n' }), err
}
