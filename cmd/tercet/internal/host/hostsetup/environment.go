package hostsetup

import (
	"regexp"
	"strings"
)

var (
	special    = regexp.MustCompile("[\"\\\\$`]")
	escaped    = regexp.MustCompile("\\\\([\"\\\\$`])")
	assignment = regexp.MustCompile(`(?m)^[ \t]*(\w+)[ \t]*=[ \t]*(?:"((?:[^"\\]|\\.)*)"|'([^']*)'|(.*?))[ \t\r]*$`)
)

// formatEnvironment writes NAME=VALUE pairs so that systemd and a shell read the same values.
func formatEnvironment(env []string) (text string) {
	for _, pair := range env {
		name, value, _ := strings.Cut(pair, "=")
		text += name + `="` + special.ReplaceAllString(value, `\$0`) + "\"\n"
	}
	return text
}

func parseEnvironment(text string) (env []string) {
	for _, m := range assignment.FindAllStringSubmatch(text, -1) {
		env = append(env, m[1]+"="+escaped.ReplaceAllString(m[2], "$1")+m[3]+m[4])
	}
	return env
}

// variable returns the value that an environment file gives to a name last, or "".
func variable(text, name string) string { return lookUp(parseEnvironment(text), name) }

func lookUp(env []string, name string) (value string) {
	for _, pair := range env {
		if v, ok := strings.CutPrefix(pair, name+"="); ok {
			value = v
		}
	}
	return value
}

// setVariable changes each assignment to a name in an environment file, or appends one.
func setVariable(text, name, value string) string {
	line, found := formatEnvironment([]string{name + "=" + value}), false
	text = assignment.ReplaceAllStringFunc(text, func(old string) string {
		if assigned, _, _ := strings.Cut(old, "="); strings.TrimSpace(assigned) != name {
			return old
		}
		found = true
		return strings.TrimSuffix(line, "\n")
	})
	if found {
		return text
	}
	return withFinalNewline(text) + line
}

func withFinalNewline(text string) string {
	if text == "" || strings.HasSuffix(text, "\n") {
		return text
	}
	return text + "\n"
}
