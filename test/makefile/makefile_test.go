// Package makefile tests the Makefile.
package makefile

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// fakeGo answers as the go command does. It reports a download of go.mod's version, which nothing should ask for.
const fakeGo = `
case "$2:$GOTOOLCHAIN" in
GOTOOLCHAIN:*) echo "$GOTOOLCHAIN" ;;
*:auto) echo "downloading the version of go.mod" >&2 ;;
GOVERSION:local) echo "$INSTALLED" ;;
GOVERSION:*) [ -z "$OFFLINE" ] && echo "$GOTOOLCHAIN" ;;
esac
`

// A machine has a Go, and a value of GOTOOLCHAIN in its environment, by default auto.
type machine struct {
	installed, setting string
	offline            bool
}

// make runs the Makefile with one more target, toolchain, which prints what recipes get.
func (m machine) make(t *testing.T, arguments string) (string, error) {
	if _, err := exec.LookPath("make"); err != nil {
		t.Skip("needs make")
	}
	fake := filepath.Join(t.TempDir(), "go")
	if err := os.WriteFile(fake, []byte(fakeGo), 0o600); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("make", append(strings.Fields("-f Makefile -f - "+arguments), "GO=sh "+fake)...)
	cmd.Dir = "../.."
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "INSTALLED=" + m.installed, "GOTOOLCHAIN=" + cmp.Or(m.setting, "auto")}
	if m.offline {
		cmd.Env = append(cmd.Env, "OFFLINE=1")
	}
	cmd.Stdin = strings.NewReader("toolchain:\n\t@echo recipes get $$GOTOOLCHAIN\n")
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func TestToolchain(t *testing.T) {
	const patched = `go1\.27\.[1-9]\d*`
	for _, c := range []struct {
		machine
		argument, says, want string
	}{
		{machine{installed: "go1.26.99"}, "", "too old", patched},
		{machine{installed: "go1.27.99 X:nodwarf5"}, "", "", "auto"},
		{machine{installed: "go1.24.4"}, "", "too old", patched},
		{machine{installed: "go1.27rc1"}, "", "lacks security fixes", patched},
		{machine{installed: "go1.27.1"}, "", "lacks security fixes", patched},
		{machine{installed: "go1.27.1", offline: true}, "", "cannot be downloaded", "local"},
		{machine{installed: "go1.27.1", setting: "local"}, "", "because of GOTOOLCHAIN=local", "local"},
		{machine{installed: "go1.27.1", setting: "go1.27.99"}, "", "", "go1.27.99"},
		{machine{installed: "go1.28rc1"}, "", "too new", patched},
		{machine{installed: "devel go1.29-0123abcd Mon Jan 4"}, "", "too new", patched},
		{machine{installed: "go1.100.0", setting: "local"}, "", "too new", patched},
		{machine{installed: "go1.28.0"}, "GOTOOLCHAIN=local", "", "local"},
	} {
		want := fmt.Sprintf("^recipes get %s\n$", c.want)
		if c.says != "" {
			want = "^.*" + c.says + ".*\n" + want[1:]
		}
		if out, err := c.make(t, "toolchain "+c.argument); err != nil || !regexp.MustCompile(want).MatchString(out) {
			t.Errorf("%+v: %v\n%s", c, err, out)
		}
	}
}

func TestDistNeedsAPatchedToolchain(t *testing.T) {
	for _, c := range []struct {
		machine
		argument string
		refused  bool
	}{
		{machine{installed: "go1.27.1"}, "", false},
		{machine{installed: "go1.27.99", setting: "local"}, "", false},
		{machine{installed: "go1.27.1", setting: "local"}, "", true},
		{machine{installed: "go1.27.1", offline: true}, "", true},
		{machine{installed: "go1.27.1"}, "GOTOOLCHAIN=go1.27.0", true},
		{machine{installed: "go1.27.1", setting: "local"}, "UNPATCHED_GO=1", false},
	} {
		// Without a platform, the script that builds prints its usage and changes nothing.
		out, _ := c.make(t, "dist PLATFORMS= "+c.argument)
		refused, started := strings.Contains(out, "let Go download it"), strings.Contains(out, "usage: deploy/package/build")
		if refused != c.refused || started == c.refused {
			t.Errorf("%+v:\n%s", c, out)
		}
	}
}
