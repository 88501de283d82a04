//go:build !portable

package deploy

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/test/harness"
)

// The image's user and entry point. TestDockerfile compares them with the Dockerfile.
const (
	imageUser  = "65532"
	entryPoint = "/usr/local/bin/tercet"
)

// A container stands in for a real one without a container engine. It has its own network namespace and host name, runs
// as the image's user, and sees a root directory that holds only the binary and its volumes, so that rendered arguments
// run unchanged.
type container struct {
	t           *testing.T
	host        string
	netns, root string
	process     *harness.Process
}

// privileged returns a command line that runs as root.
func privileged(argv ...string) []string {
	if os.Geteuid() == 0 {
		return argv
	}
	return append([]string{"sudo", "-n"}, argv...)
}

// newContainers creates a container for each host name, on a bridge that has no route to anything else.
func newContainers(t *testing.T, hosts ...string) []*container {
	root := func(line string, args ...any) {
		t.Helper()
		run(t, nil, privileged(strings.Fields(fmt.Sprintf(line, args...))...)...)
	}
	namespace := func(name string) string {
		name = fmt.Sprintf("tercet-%d-%s-%s", os.Getpid(), t.Name(), name)
		root("ip netns add %s", name)
		t.Cleanup(func() { root("ip netns delete %s", name) })
		return name
	}
	hub := namespace("hub")
	root("ip -n %s link add name hub up type bridge", hub)

	address := func(i int) string { return fmt.Sprintf("192.0.2.%d", i+1) }
	names := "127.0.0.1 localhost\n"
	for i, host := range hosts {
		names += address(i) + " " + host + "\n"
	}
	var containers []*container
	for i, host := range hosts {
		c := &container{t: t, host: host, netns: namespace(fmt.Sprint(i)), root: filepath.Join(t.TempDir(), "root")}
		root("ip -n %s link add name port%d up master hub type veth peer name eth0 netns %s", hub, i, c.netns)
		root("ip -n %s address add %s/24 dev eth0", c.netns, address(i))
		root("ip -n %s link set eth0 up", c.netns)
		root("ip -n %s link set lo up", c.netns)

		writeFile(t, c.root+"/etc/hosts", names)
		run(t, nil, "install", "-D", harness.Binary(t), c.root+entryPoint)
		run(t, nil, "install", "-d", c.root+"/proc", c.root+"/var/lib")
		c.newVolume()
		t.Cleanup(func() {
			c.kill()
			root("rm -rf %s/var/lib/tercet", c.root)
			if t.Failed() && c.process != nil {
				log := c.process.Log()
				t.Logf("end of %s's log:\n%s", host, log[max(0, len(log)-4000):])
			}
		})
		containers = append(containers, c)
	}
	return containers
}

// newVolume replaces the data volume by an empty one.
func (c *container) newVolume() {
	volume := c.root + "/var/lib/tercet"
	run(c.t, nil, privileged("rm", "-rf", volume)...)
	run(c.t, nil, privileged("install", "-d", "-o", imageUser, "-g", imageUser, volume)...)
}

func (c *container) command(env, args []string) []string {
	return privileged(slices.Concat([]string{"env"}, env, []string{
		"ip", "netns", "exec", c.netns,
		"unshare", "--mount-proc", "--root", c.root, "--setuid", imageUser, "--setgid", imageUser, entryPoint,
	}, args)...)
}

func (c *container) start(env, args []string) {
	c.process = harness.StartProcess(c.t, c.root+".log", "", nil, c.command(env, args)...)
	c.t.Cleanup(c.kill) // before the harness kills only sudo
}

// kill ends every process in the container.
func (c *container) kill() {
	if pids := strings.Fields(run(c.t, nil, privileged("ip", "netns", "pids", c.netns)...)); len(pids) > 0 {
		run(c.t, nil, privileged(append([]string{"sh", "-c", `kill -KILL "$@" || true`, "sh"}, pids...)...)...)
	}
	if c.process != nil {
		c.process.Kill()
	}
}

// exec runs a client command in the container.
func (c *container) exec(env []string, args ...string) string {
	c.t.Helper()
	return run(c.t, nil, c.command(env, args)...)
}

// waitInSync waits until the node reports three zones in sync.
func (c *container) waitInSync(env []string) {
	c.t.Helper()
	harness.Until(c.t, 20*time.Second, "three zones in sync at "+c.host, func() error {
		if !c.process.Alive() {
			c.t.Fatalf("%s has exited", c.host)
		}
		argv := c.command(env, []string{"cluster", "status", "--timeout", "1s", "-o", "json"})
		cmd := exec.CommandContext(c.t.Context(), argv[0], argv[1:]...)
		cmd.Env = harness.Environment()
		out, err := cmd.Output()
		var status harness.ClusterStatus
		if err != nil || json.Unmarshal(out, &status) != nil || len(status.InSync) != 3 {
			return fmt.Errorf("cluster status failed (%w) or printed %s", err, out)
		}
		return nil
	})
}

// wantMessage fails the test unless a new group receives the body from the topic orders.
func (c *container) wantMessage(env []string, group, body string) {
	c.t.Helper()
	if out := c.exec(env, "receive", "orders", "--group", group, "--ack"); !strings.Contains(out, body) {
		c.t.Errorf("received %q, want %q", out, body)
	}
}
