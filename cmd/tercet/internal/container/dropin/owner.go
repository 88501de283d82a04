package dropin

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"syscall"

	"tercet.dev/tercet/cmd/tercet/internal/container/containernode"
)

const user = containernode.User

// Open checks the volume and creates the data directory. A process that is root first gives the volume to user 999, and becomes
// that user. It stays root only if that user could not run the node. files are those that the node will read.
func (v *Volume) Open(files []string) error {
	err := v.open(files)
	if err == nil {
		v.mark()
	}
	return err
}

func (v *Volume) open(files []string) error {
	if os.Geteuid() != 0 {
		return v.prepare()
	}
	if _, err := os.ReadDir(v.Data); errors.Is(err, fs.ErrPermission) {
		// Without CAP_DAC_OVERRIDE, only the owner can check the volume.
		if err := becomeUser(); err != nil {
			return fmt.Errorf("%s belongs to another user, and this container may not change its user: %w\n"+
				"hint: run it as that directory's owner, usually `user: %d:%[3]d`", v.Data, err, user)
		}
		return v.prepare()
	}
	if err := v.Check(); err != nil {
		return err
	}
	if !exists(v.Dir) && v.mounts.holding(v.Dir).point == "/" && asUser(v.create) != nil {
		return fmt.Errorf("%s does not exist, and is on no volume\nhint: mount a volume there, or remove dir to use %s", v.Dir, containernode.Volume)
	}
	obstacle := asUser(func() error { return readable(files) })
	if obstacle == nil {
		obstacle = v.takeOver()
	}
	if obstacle == nil {
		return becomeUser()
	}
	v.warn("the node runs as root, because it cannot run as user %d: %v", user, obstacle)
	return v.create()
}

func (v *Volume) prepare() error {
	if err := v.Check(); err != nil {
		return err
	}
	return v.create()
}

// create creates the data directory, and checks that it can be written.
func (v *Volume) create() error {
	if err := os.MkdirAll(v.Data, 0o700); err != nil {
		return unusable(v.Data, err)
	}
	// Not access(2), which tests the real user ID.
	probe, err := os.CreateTemp(v.Data, "probe")
	if errors.Is(err, syscall.ENOSPC) {
		return nil // the node decides whether it can start on a full disk
	}
	if err != nil {
		return unusable(v.Data, err)
	}
	probe.Close()
	return os.Remove(probe.Name())
}

// takeOver makes the data directory the user's. Of the rest of the volume it changes only the top directory, and only if it must.
func (v *Volume) takeOver() error {
	if asUser(v.create) != nil {
		if err := os.MkdirAll(v.Dir, 0o755); err == nil && within(v.Data, v.Dir) && v.mounts.holding(v.Dir).point != "/" {
			_ = os.Chown(v.Dir, user, -1) // the last check decides
		}
		if asUser(v.create) != nil {
			if err := v.create(); err != nil {
				return err
			}
		}
	}
	return errors.Join(chownAll(v.Data), asUser(v.create))
}

// chownAll follows no symbolic link, since user 999 may have made it.
func chownAll(dir string) error {
	if info, err := os.Lstat(dir); err != nil || !info.IsDir() {
		return err
	}
	root, err := os.OpenRoot(dir)
	if errors.Is(err, fs.ErrPermission) {
		return nil // the user has just created it
	}
	if err != nil {
		return err
	}
	defer root.Close()
	var foreign []string
	err = fs.WalkDir(root.FS(), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := entry.Info()
		if err == nil && info.Sys().(*syscall.Stat_t).Uid != user {
			foreign = append(foreign, name)
		}
		return err
	})
	for _, name := range slices.Backward(foreign) { // a directory after its files, which root may not reach afterwards
		if err == nil {
			err = root.Lchown(name, user, user)
		}
	}
	return err
}

func readable(files []string) error {
	for _, name := range files {
		if info, err := os.Stat(name); err == nil && !info.Mode().IsRegular() {
			continue
		}
		f, err := os.Open(name)
		if errors.Is(err, fs.ErrPermission) {
			return err
		}
		f.Close()
	}
	return nil
}

// groups returns the process's groups without root's. The others come from group_add or a pod's fsGroup.
func groups() []int {
	all, _ := syscall.Getgroups()
	return slices.DeleteFunc(append(all, os.Getgid()), func(id int) bool { return id == 0 })
}

// asUser runs f with the permissions that becomeUser would leave.
func asUser(f func() error) (err error) {
	before, _ := syscall.Getgroups()
	group := os.Getegid()
	if err := syscall.Setgroups(groups()); err != nil {
		return fmt.Errorf("setgroups: %w", err)
	}
	defer func() { err = errors.Join(err, syscall.Seteuid(0), syscall.Setegid(group), syscall.Setgroups(before)) }()
	if err := errors.Join(syscall.Setegid(user), syscall.Seteuid(user)); err != nil {
		return fmt.Errorf("seteuid: %w", err)
	}
	return f()
}

func becomeUser() error {
	if err := syscall.Setgroups(groups()); err != nil {
		return fmt.Errorf("setgroups: %w", err)
	}
	if err := errors.Join(syscall.Setgid(user), syscall.Setuid(user)); err != nil {
		return fmt.Errorf("setuid: %w", err)
	}
	return nil
}

func unusable(dir string, err error) error {
	switch {
	case errors.Is(err, syscall.EROFS):
		return fmt.Errorf("%s cannot be written: %w\nhint: mount a volume there, without :ro", dir, err)
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("%s cannot be written: %w\nhint: use a named volume; or run `sudo chown -R %d:%d DIRECTORY` on the host; "+
			"or set the container's user to that directory's owner", dir, err, os.Getuid(), os.Getgid())
	}
	return err
}
