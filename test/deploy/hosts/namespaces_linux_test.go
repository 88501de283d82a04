//go:build integration && !portable

package hosts

import (
	"crypto/rand"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/sys/launch"
	"tercet.dev/tercet/test/harness"
)

// runInNamespaces prepares what a site cannot get for itself, and runs the calling test in one.
func runInNamespaces(t *testing.T, release string) {
	repository, err := harness.ModuleRoot()
	if err != nil {
		t.Fatal(err)
	}
	dir, binary := t.TempDir(), harness.Binary(t)
	t.Cleanup(func() { asRoot("rm", "-rf", dir).Run() })
	image := output(t, exec.Command(repository+"/.ci/host-image"))

	pack := func(source, version, binary, name string) {
		cmd := exec.Command(repository+"/deploy/package/pack", "deb", version, runtime.GOARCH, binary, filepath.Join(dir, name))
		cmd.Dir = source
		output(t, cmd)
	}
	pack(repository, "999.0.0", binary, "tercet.deb")
	var released string
	if release != "" {
		released = harness.BinaryOfRelease(t, release)
		pack(output(t, exec.Command(repository+"/.ci/released", "source", release)), release, released, "released.deb")
	}

	cgroups := output(t, exec.Command("findmnt", "--types=cgroup2", "--first-only", "--noheadings", "--output=TARGET"))
	cgroup := filepath.Join(cgroups, "tercet-site-"+rand.Text())
	output(t, asRoot("mkdir", cgroup))
	t.Cleanup(func() { output(t, asRoot("find", cgroup, "-type", "d", "-delete")) })

	cmd := asRoot("env", "-i", "SITE="+dir, "HOME="+dir, "REPOSITORY="+repository, "BINARY="+binary, "RELEASED="+released,
		"IMAGE="+image, "CGROUP="+cgroup, "PATH=/usr/local/bin:"+os.Getenv("PATH"), "AWS_EC2_METADATA_DISABLED=true",
		"unshare", "--net", "--mount", "--pid", "--mount-proc", "--kill-child",
		os.Args[0], "-test.v", "-test.run=^"+t.Name()+"$")
	cmd.Stdout = t.Output()
	cmd.Stderr = cmd.Stdout
	p, err := launch.Start(cmd, "")
	if err == nil {
		_, err = p.Wait()
	}
	if err != nil {
		t.Fatal(err)
	}
}

func asRoot(argv ...string) *exec.Cmd {
	if os.Geteuid() != 0 {
		argv = append([]string{"sudo", "-n"}, argv...)
	}
	return exec.Command(argv[0], argv[1:]...)
}

// output runs a command that must succeed, and returns its standard output.
func output(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	cmd.Stderr = t.Output()
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v", cmd, err)
	}
	return strings.TrimSpace(string(out))
}
