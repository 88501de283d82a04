package cli

import (
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/internal/input/shell"
)

// A target is the cluster that the output is about, as flags for a shell. It has paths, and never a secret.
type target struct{ servers, credentials []string }

// SetTarget makes the commands in later notes and errors name a cluster. flags are further connection flags.
func (a *App) SetTarget(servers []string, flags ...string) {
	t := new(target)
	if len(servers) > 0 {
		t.servers = []string{"--server", shell.Word(strings.Join(publicURLs(servers), ","))}
	}
	for _, word := range flags {
		t.credentials = append(t.credentials, shell.Word(word))
	}
	a.target.Store(t)
}

// publicURLs returns servers' URLs without the parts that can hold a secret.
func publicURLs(servers []string) (public []string) {
	for _, s := range servers {
		if !strings.Contains(s, "://") {
			s = "http://" + s
		}
		if u, err := url.Parse(s); err == nil {
			public = append(public, (&url.URL{Scheme: u.Scheme, Host: u.Host, Path: strings.TrimRight(u.Path, "/")}).String())
		}
	}
	return public
}

// setTarget also repeats what came from the environment, which may have been set for this one command.
func (c *Connection) setTarget(a *App) {
	var servers, flags []string
	if c.applied != "" {
		flags = []string{"--context", c.applied}
	}
	given := func(flag string) bool { return c.onCommandLine(flag) || c.applied == "" && c.flags.Changed(flag) }
	if given("server") {
		servers = c.servers
	}
	for _, flag := range []string{"token-file", "ca", "cert", "key"} {
		if value := c.flags.Lookup(flag).Value.String(); given(flag) && value != "" {
			flags = append(flags, "--"+flag, value)
		}
	}
	a.SetTarget(servers, flags...)
}

// Targeted adds the connection flags of the running command to each command in a text. Without them, a pasted command
// would go to the current context, which may be another cluster.
func (a *App) Targeted(text string) string {
	t := a.target.Load()
	if t == nil || a.root == nil {
		return text
	}
	return shell.Rewrite(text, func(m shell.Mention) []string {
		cmd, length := subcommand(a.root, m.Words)
		arguments := m.Words[length:]
		if end := slices.Index(arguments, "--"); end >= 0 {
			arguments = arguments[:end]
		}
		if cmd.Flags().Lookup("context") == nil || slices.ContainsFunc(arguments, needsNoTarget) {
			return m.Words
		}
		flags := slices.Concat(t.servers, t.credentials)
		if i := slices.Index(arguments, "--server"); i >= 0 {
			if i+1 == len(arguments) || !strings.Contains(arguments[i+1], "://") {
				return m.Words // a placeholder for another cluster
			}
			flags = t.credentials
		}
		operands := slices.IndexFunc(arguments, func(word string) bool { return strings.HasPrefix(word, "-") })
		if operands < 0 {
			operands = len(arguments)
		}
		if m.Delimited || m.Introduced && operands < len(strings.Fields(cmd.Use)) {
			return m.WithFlags(flags...)
		}
		return slices.Insert(m.Words, length, flags...) // the sentence goes on
	})
}

func needsNoTarget(flag string) bool {
	return slices.Contains([]string{"--context", "--dir", "--founding", "--help"}, flag)
}

// subcommand returns the command that the first words name, and their number.
func subcommand(cmd *cobra.Command, words []string) (_ *cobra.Command, length int) {
	for _, word := range words {
		i := slices.IndexFunc(cmd.Commands(), func(c *cobra.Command) bool { return c.Name() == word })
		if i < 0 {
			break
		}
		cmd, length = cmd.Commands()[i], length+1
	}
	return cmd, length
}

// NoteCluster says which cluster a command works on, and fails if the application's TERCET_URL names other servers
// and the command line does not choose. It compares addresses, since an application's token cannot read a cluster's ID.
func (c *Connection) NoteCluster(a *App) error {
	servers, source := publicURLs(c.servers), ""
	if c.applied != "" {
		source = " (context " + c.applied + ")"
	}
	a.Note("cluster: %s%s", strings.Join(servers, ","), source)
	value, _ := a.Getenv("TERCET_URL")
	others := publicURLs(strings.Fields(strings.ReplaceAll(value, ",", " ")))
	shared := slices.ContainsFunc(others, func(u string) bool { return slices.Contains(servers, u) })
	if len(others) > 0 && !shared && c.context == "" && !c.onCommandLine("server") {
		return WithExit(ExitPrecondition, fmt.Errorf("nothing was changed, because TERCET_URL (%s) may be another cluster; choose one with --context or --server",
			strings.Join(others, ",")))
	}
	return nil
}
