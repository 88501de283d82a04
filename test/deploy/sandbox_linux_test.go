//go:build !portable

package deploy

import (
	"flag"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/sys/launch"
	"tercet.dev/tercet/test/harness"
)

var (
	containers = flag.Bool("containers", false, "run the tests that start Docker and Kubernetes")
	sandboxDir = flag.String("sandbox", "", "set in the sandbox: the directory for its data")
)

// patience bounds each wait for a daemon, container or pod. harness.Until extends it.
const patience = 30 * time.Second

// sandboxed runs the calling test again as root, in new network, mount and PID namespaces, and calls test
// there. The network has no route out, and every process and mount ends with the test.
func sandboxed(t *testing.T, test func()) {
	if *sandboxDir != "" {
		isolate(t)
		test()
		return
	}
	if !*containers {
		t.Skip("needs Docker and Kubernetes: run make test-containers")
	}
	dir, before := t.TempDir(), containerCgroups()
	t.Cleanup(func() {
		run(t, nil, privileged("rm", "-rf", dir)...)
		for _, group := range containerCgroups() {
			if !slices.Contains(before, group) {
				try(nil, privileged("rmdir", group)...) // fails if another program uses it
			}
		}
	})
	_, subtests, _ := strings.Cut(flag.Lookup("test.run").Value.String(), "/")
	run(t, nil, "cp", harness.ReleasedBinary(t), dir+"/released")
	run(t, nil, "cp", harness.BinaryOfRelease(t, "0.7.0"), dir+"/0.7.0")
	argv := privileged("env", "-i", "HOME="+dir, "PATH="+os.Getenv("PATH"), "TERCET_TEST_BINARY="+harness.Binary(t),
		"unshare", "--net", "--mount", "--pid", "--mount-proc", "--kill-child",
		"docker-init", "--", os.Args[0], "-sandbox="+dir, "-test.v", "-test.parallel=3", "-test.run=^"+t.Name()+"$/"+subtests)
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Stdout = t.Output()
	cmd.Stderr = cmd.Stdout
	p, err := launch.Start(cmd, "")
	check(t, err)
	_, err = p.Wait()
	check(t, err)
}

// privileged returns a command line that runs as root.
func privileged(argv ...string) []string {
	if os.Geteuid() == 0 {
		return argv
	}
	return append([]string{"sudo", "-n"}, argv...)
}

// containerCgroups lists the cgroups that outlast a sandbox, children first.
func containerCgroups() (all []string) {
	for _, name := range []string{"tercet-docker/*/*", "tercet-docker/*", "tercet-docker", "k8s.io/*", "k8s.io"} {
		for _, root := range []string{"/sys/fs/cgroup/", "/sys/fs/cgroup/*/"} {
			files, _ := filepath.Glob(root + name + "/cgroup.procs")
			for _, file := range files {
				all = append(all, filepath.Dir(file))
			}
		}
	}
	return all
}

// isolate hides the machine's sockets and state from the daemons, and keeps them from changing its kernel settings.
func isolate(t *testing.T) {
	if links, _ := net.Interfaces(); os.Getppid() != 1 || slices.ContainsFunc(links, func(l net.Interface) bool { return l.Flags&net.FlagUp != 0 }) {
		t.Fatal("-sandbox is set outside a sandbox")
	}
	mask := func(path, content string) {
		file := inSandbox("masks" + path)
		writeFile(t, file, content)
		command(t, "mount --bind", file, path)
	}
	mask("/etc/resolv.conf", "nameserver "+nodeIP+"\n")
	for _, name := range []string{"kernel/keys/root_maxbytes", "kernel/keys/root_maxkeys", "kernel/panic", "kernel/panic_on_oops", "vm/overcommit_memory", "vm/panic_on_oom"} {
		mask("/proc/sys/"+name, "0\n")
	}
	for _, dir := range []string{"/etc/docker", "/run", "/var/lib", "/var/log"} {
		command(t, "mount -t tmpfs sandbox", dir)
	}
	command(t, "mount --make-rshared /") // for the kubelet; unshare has cut the ties to the machine's mounts
	command(t, "ip link set lo up")
	command(t, "ip link add node up type bridge")
	command(t, "ip address add dev node", nodeIP)
}

func inSandbox(name string) string { return filepath.Join(*sandboxDir, name) }

// configFile copies a file of testdata into the sandbox, with $SANDBOX and $NODE replaced.
func configFile(t *testing.T, name string) string {
	text, err := os.ReadFile("testdata/" + name)
	check(t, err)
	writeFile(t, inSandbox(name), strings.NewReplacer("$SANDBOX", *sandboxDir, "$NODE", nodeIP).Replace(string(text)))
	return inSandbox(name)
}

// words splits a command line at spaces, and appends arguments as they are.
func words(line string, args ...string) []string { return append(strings.Fields(line), args...) }

func command(t *testing.T, line string, args ...string) string {
	t.Helper()
	return strings.TrimSpace(run(t, nil, words(line, args...)...))
}

// await repeats a command until it succeeds and prints want.
func await(t *testing.T, want, line string, args ...string) {
	t.Helper()
	harness.Until(t, patience, line, func() error {
		out, err := try(nil, words(line, args...)...)
		if err == nil && !strings.Contains(out, want) {
			err = fmt.Errorf("no %q in %s", want, out)
		}
		if err != nil {
			time.Sleep(time.Second) // these commands cost much CPU time
		}
		return err
	})
}

// daemon starts a program in the sandbox's directory.
func daemon(t *testing.T, line string, args ...string) {
	argv := words(line, args...)
	log := inSandbox(argv[0] + ".log")
	harness.StartProcess(t, log, *sandboxDir, nil, argv...)
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("end of %s:\n%s", log, launch.Tail(log, 10))
		}
	})
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantText(t *testing.T, got any, wanted ...string) {
	t.Helper()
	for _, want := range wanted {
		if !strings.Contains(fmt.Sprint(got), want) {
			t.Errorf("no %q in: %v", want, got)
		}
	}
}
