package cli

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/pflag"
	"go.yaml.in/yaml/v4"

	"tercet.dev/tercet/internal/input/userfile"
)

// Context is a named set of connection flags. It holds the path of a token file, never a token.
type Context struct {
	Servers   []string `yaml:"server" json:"server"`
	TokenFile string   `yaml:"token-file,omitempty" json:"tokenFile,omitempty"`
	CA        string   `yaml:"ca,omitempty" json:"ca,omitempty"`
	Cert      string   `yaml:"cert,omitempty" json:"cert,omitempty"`
	Key       string   `yaml:"key,omitempty" json:"key,omitempty"`
	Region    string   `yaml:"region,omitempty" json:"region,omitempty"`
	Failover  []string `yaml:"failover,omitempty" json:"failover,omitempty"`
}

// Contexts is the user's file of contexts.
type Contexts struct {
	// Current is the context of commands that name neither a context nor a server. It may be empty.
	Current string             `yaml:"current,omitempty"`
	ByName  map[string]Context `yaml:"contexts"`

	file string // empty for a user without a home directory
}

// LoadContexts reads the user's contexts. A missing file has none.
func (a *App) LoadContexts() (*Contexts, error) {
	c := &Contexts{ByName: map[string]Context{}}
	if dir, _ := a.Getenv("XDG_CONFIG_HOME"); dir != "" {
		c.file = filepath.Join(dir, "tercet", "contexts.yaml")
	} else if home, _ := a.Getenv("HOME"); home != "" {
		c.file = filepath.Join(home, ".config", "tercet", "contexts.yaml")
	}
	text, err := userfile.Read(c.file)
	// Under sudo or a service account, HOME may be somebody else's directory or /dev/null.
	if _, hidden := os.Stat(c.file); hidden != nil {
		return c, nil
	}
	var root *yaml.Node
	if err == nil {
		root, err = userfile.ParseYAML(c.file, text)
	}
	if root != nil {
		err = userfile.DecodeYAML(c.file, root, c)
	}
	if err != nil {
		return nil, Usage(err)
	}
	if c.ByName == nil {
		c.ByName = map[string]Context{}
	}
	return c, nil
}

// Names returns the names in order.
func (c *Contexts) Names() []string { return slices.Sorted(maps.Keys(c.ByName)) }

// Get returns a context, or an error that lists the existing ones.
func (c *Contexts) Get(name string) (Context, error) {
	found, ok := c.ByName[name]
	if !ok {
		return found, WithExit(ExitNotFound, fmt.Errorf("context %q not found (contexts: %s); create it with tercet context set",
			name, cmp.Or(strings.Join(c.Names(), ", "), "none")))
	}
	return found, nil
}

// Save replaces the file atomically.
func (c *Contexts) Save() error {
	if c.file == "" {
		return errors.New("cannot store contexts: neither XDG_CONFIG_HOME nor HOME is set")
	}
	text, err := yaml.Marshal(c)
	if err != nil {
		return err
	}
	file := c.file
	if target, err := filepath.EvalSymlinks(file); err == nil {
		file = target // keep a link into a dotfiles repository
	}
	if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		return err
	}
	f, err := os.CreateTemp(filepath.Dir(file), "contexts-*.tmp")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	_, err = f.Write(text)
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	return os.Rename(f.Name(), file)
}

// DefaultContext returns the name of the context that applies without --context and --server, or "".
func (a *App) DefaultContext(c *Contexts) string {
	name, _ := a.Getenv("TERCET_CONTEXT")
	return cmp.Or(name, c.Current)
}

// applyContext lays the selected context under the command line and over the environment. Naming a server deselects the default
// context, so that its token never goes to another cluster.
func (c *Connection) applyContext(a *App) error {
	if c.deselectsContext() {
		return nil
	}
	all, err := a.LoadContexts()
	if err != nil {
		return err
	}
	name := cmp.Or(c.context, a.DefaultContext(all))
	if note := c.contextNote(name, all); note != "" && IsTerminal(a.Err) { // a script may read both streams
		a.Note("%s", note)
	}
	if name == "" {
		return nil
	}
	selected, err := all.Get(name)
	if err != nil {
		return Usage(errors.New(err.Error())) // exit 3 would say that the topic or message was not found
	}
	if !c.onCommandLine("server") {
		c.servers = selected.Servers
	}
	// These describe the context's cluster, so those of the environment do not apply even if it has none.
	if !c.onCommandLine("region") {
		c.region = selected.Region
	}
	if !c.onCommandLine("failover") {
		c.failover = selected.Failover
	}
	for _, f := range []struct {
		flag, value string
		to          *string
	}{{"token-file", selected.TokenFile, &c.tokenFile}, {"ca", selected.CA, &c.ca}, {"cert", selected.Cert, &c.cert}, {"key", selected.Key, &c.key}} {
		if f.value != "" && !c.onCommandLine(f.flag) {
			*f.to = userfile.ExpandHome(f.value, a.Getenv)
		}
	}
	c.applied, c.contextToken = name, selected.TokenFile != ""
	return nil
}

func (c *Connection) deselectsContext() bool { return c.context == "" && c.flags.Changed("server") }

func (c *Connection) onCommandLine(flag string) bool { return OnCommandLine(c.flags, flag) }

// OnCommandLine reports whether a flag was given, and did not come from the environment.
func OnCommandLine(flags *pflag.FlagSet, flag string) bool {
	f := flags.Lookup(flag)
	return f != nil && f.Changed && f.Annotations[annotationFromEnvironment] == nil
}
