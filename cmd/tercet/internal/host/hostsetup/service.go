package hostsetup

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"tercet.dev/tercet/cmd/tercet/internal/host/systemd"
	"tercet.dev/tercet/internal/input/userfile"
	"tercet.dev/tercet/raft"
)

// NodeService is the package's unit that runs the node.
const NodeService systemd.Service = "tercet.service"

// checkTimeout bounds the check of a configuration, which may read files on a network file system.
const checkTimeout = time.Minute

// CheckService checks the node's settings with the program, arguments and variables of the service's next start, and
// returns its data directory. That program is not this one when an operator goes back to an earlier release.
func (h *Host) CheckService(ctx context.Context) (data string, _ error) {
	if err := systemd.Control(ctx, "daemon-reload"); err != nil {
		return "", err
	}
	status, err := NodeService.Status(ctx)
	if err != nil {
		return "", err
	}
	c, err := newServiceCommand(status)
	if err != nil {
		return "", err
	}
	limited, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	if _, err := output(limited, h.command(limited, c.program(), c.env, nil, append(c.args[1:], "--check-config"))); err != nil {
		return "", err
	}
	h.Config = c.setting("config")
	data = filepath.Join("/", cmp.Or(c.setting("data"), h.setting("data")))
	if !raft.Belongs(data) { // a first start could bootstrap a cluster
		return "", refuse("%s holds no member of a cluster; a new node is started by `tercet setup` or `systemctl start tercet`", data)
	}
	return data, nil
}

// A serviceCommand is what systemd runs.
type serviceCommand struct{ args, env []string }

func newServiceCommand(s systemd.Status) (c serviceCommand, _ error) {
	c.env = s.Environment
	for _, file := range s.EnvironmentFiles {
		text, err := userfile.Read(file)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return c, err
		}
		c.env = append(c.env, parseEnvironment(string(text))...)
	}
	c.args = strings.Fields(os.Expand(s.Command, c.variable))
	if len(c.args) == 0 {
		return c, refuse("there is no %s: install Tercet's package first", NodeService)
	}
	return c, nil
}

// program searches the directories that systemd does.
func (c serviceCommand) program() string {
	for _, dir := range []string{"/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin"} {
		if path, err := exec.LookPath(filepath.Join(dir, c.args[0])); err == nil && !filepath.IsAbs(c.args[0]) {
			return path
		}
	}
	return c.args[0]
}

func (c serviceCommand) variable(name string) string { return lookUp(c.env, name) }

// setting returns the value that a flag or a variable gives to a setting whose name is one word, or "".
func (c serviceCommand) setting(name string) string {
	for i, arg := range slices.Backward(c.args) {
		if value, ok := strings.CutPrefix(arg, "--"+name+"="); ok {
			return value
		} else if arg == "--"+name && i+1 < len(c.args) {
			return c.args[i+1]
		}
	}
	return c.variable("TERCET_" + strings.ToUpper(name))
}
