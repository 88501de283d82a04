package dropin

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// TestOpenAsRoot opens each volume in a child process, which cannot become root again.
func TestOpenAsRoot(t *testing.T) {
	const child = "TERCET_TEST_MOUNT"
	if point := os.Getenv(child); point != "" {
		v := &Volume{Dir: "v", Data: dataIn("v"), mounts: Mounts{{point: point}}}
		err := v.Open([]string{"key"})
		groups, _ := os.Getgroups()
		fmt.Println("user", os.Getuid(), os.Getgid(), groups, err, v.Warnings)
		return
	}
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	self, _ := os.Executable()
	const dropped = "user 999 999 [7] <nil> []"
	for name, c := range map[string]struct {
		// given and kept list the files that belong to the user and to root afterwards.
		files, link, point, want, given, kept string
	}{
		"new volume":       {files: "v/a", point: "v", want: dropped, given: "v v/tercet v/tercet/no-valkey-files", kept: "v/a"},
		"root's data":      {files: "v/tercet/wal/1", point: "v", want: dropped, given: "v/tercet v/tercet/wal/1"},
		"link in the data": {files: "v/tercet/a out/a", link: "v/tercet/l", point: "v", want: dropped, kept: "out out/a"},
		"data is a link":   {files: "v/a out/a", link: "v/tercet", point: "v", want: "runs as root", kept: "out out/a"},
		"unreadable key":   {files: "v/a key", point: "v", want: "runs as root", kept: "v v/tercet"},
		"Valkey's files":   {files: "v/dump.rdb", point: "v", want: "nothing was changed", kept: "v"},
		"image's own dir":  {files: "v/a", point: "/", want: "runs as root", kept: "v"},
		"missing dir":      {point: "/", want: "is on no volume"},
		"new dir in one":   {point: "v", want: dropped, given: "v v/tercet"},
	} {
		dir := volumeWith(t, t.TempDir(), c.files)
		os.Chmod(dir, 0o755)
		os.Chmod(filepath.Join(dir, "key"), 0o600)
		if c.link != "" {
			os.Symlink(filepath.Join(dir, "out"), filepath.Join(dir, c.link))
		}
		cmd := exec.CommandContext(t.Context(), self, "-test.run=^TestOpenAsRoot$")
		cmd.Dir, cmd.Env = dir, append(os.Environ(), child+"="+c.point)
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Groups: []uint32{0, 7}}}
		cmd.Stderr = os.Stderr
		if out, err := cmd.Output(); !strings.Contains(string(out), c.want) {
			t.Errorf("%s: %s%v, want %q", name, out, err, c.want)
		}
		for owner, files := range map[uint32]string{user: c.given, 0: c.kept} {
			for file := range strings.FieldsSeq(files) {
				var info syscall.Stat_t
				if err := syscall.Lstat(filepath.Join(dir, file), &info); err != nil || info.Uid != owner {
					t.Errorf("%s: %s belongs to %d, want %d: %v", name, file, info.Uid, owner, err)
				}
			}
		}
	}
}
