package dropin

import (
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"tercet.dev/tercet/internal/input/problems"
	"tercet.dev/tercet/internal/input/userfile"
)

// Environment holds the container's variables. Other images of Valkey and Redis, such as Bitnami's, take their settings from them.
type Environment map[string]string

// ParseEnvironment reads the result of os.Environ.
func ParseEnvironment(pairs []string) Environment {
	e := Environment{}
	for _, pair := range pairs {
		name, value, _ := strings.Cut(pair, "=")
		e[name] = value
	}
	return e
}

var (
	passwordVariable = regexp.MustCompile(`(?i)(REDIS|VALKEY)\w*(PASS|PASSWD|PASSWORD|PWD|AUTH)(_?FILE)?$`)
	settingVariable  = regexp.MustCompile(`^(REDIS|VALKEY)_(ACLFILE|TLS_ENABLED|REPLICATION_MODE|DISABLE_COMMANDS|PORT_NUMBER|ARGS)$|^REDIS_EXTRA_FLAGS$`)
	// harmlessSetting matches the settings that ask for what Tercet does anyway.
	harmlessSetting = regexp.MustCompile(`(?i)=$|TLS_ENABLED=(no|false|0)$|MODE=(master|primary)$|NUMBER=6379$|COMMANDS=(FLUSHDB, *FLUSHALL|FLUSHALL, *FLUSHDB)$`)
)

// DisablesFlushes reports whether Bitnami's list of disabled commands has one.
func (e Environment) DisablesFlushes() bool {
	return strings.Contains(strings.ToUpper(e["REDIS_DISABLE_COMMANDS"]+e["VALKEY_DISABLE_COMMANDS"]), "FLUSH")
}

// unused returns the variables that ask for something that this image does not do.
func (e Environment) unused(passwords bool) (names []string) {
	allowEmpty, _ := userfile.ParseBool(e["ALLOW_EMPTY_PASSWORD"])
	for name, value := range e {
		switch {
		case strings.HasPrefix(name, "TERCET_"):
		case passwords && passwordVariable.MatchString(name) && (value != "" || !allowEmpty),
			passwords && name == "ALLOW_EMPTY_PASSWORD" && !allowEmpty,
			settingVariable.MatchString(name) && !harmlessSetting.MatchString(name+"="+value):
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// impliedFiles are the configuration files that other images read without being told to.
var impliedFiles = []string{"/opt/bitnami/*/mounted-etc/*.conf", "/opt/bitnami/*/etc/*.conf", "/redis-stack.conf"}

// Doubts returns the settings that are malformed, or meant for another image. With authentication, unused passwords do not count.
func (o *Options) Doubts(env Environment, authenticated bool) problems.List {
	unused := slices.Clone(o.Malformed)
	for _, name := range env.unused(!authenticated) {
		if passwordVariable.MatchString(name) && !strings.HasSuffix(name, "FILE") {
			unused.Addf(`%s is set, but this image does not read it; pass the password as --requirepass "${%[1]s}"`, name)
		} else {
			unused.Addf("%s is set, but this image does not read it; use the options of valkey-server", name)
		}
	}
	for _, pattern := range impliedFiles {
		files, _ := filepath.Glob(pattern)
		for _, file := range files {
			unused.AddIf(o.File == "", "%s is not read; use the command: valkey-server %[1]s", file)
		}
	}
	return unused
}

// AllowNoPassword returns an error if anything suggests that the user meant to set a password. Otherwise it returns the warning for a start
// without one.
func (o *Options) AllowNoPassword(env Environment) (warning string, _ error) {
	if o.PasswordAt != "" {
		return "", errors.New(o.PasswordAt + ": the password is empty; is a variable not set?\nhint: to run without a password, remove it")
	}
	if err := o.Doubts(env, false).Err(); err != nil {
		return "", fmt.Errorf("no password is set, and a setting is not used:\n%w\nhint: to run without a password, remove or correct that setting", err)
	}
	if o.Protected {
		o.obeyProtectedMode()
		return "no password is set and protected-mode is yes, so only clients on loopback are accepted; add --requirepass PASSWORD", nil
	}
	return "no password is set: every client with a loopback or private address can read and change all keys. " +
		"A published port can hide the source address, and so admit anyone who reaches the host; add --requirepass PASSWORD", nil
}
