package cli

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/spf13/pflag"

	"tercet.dev/tercet/internal/input/userfile"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/nodecert"
)

// peerTokenProblem judges an error in reading the peer token. Its file may be deleted or emptied once the
// node has its certificate, so a node that has neither may be a member that has lost its disk.
func peerTokenProblem(flags *pflag.FlagSet, getenv func(string) (string, bool), err error) error {
	dir := flags.Lookup("data").Value.String()
	if nodecert.Has(dir) {
		return nil
	}
	path, _ := getenv("TERCET_PEER_TOKEN_FILE")
	info, missing := os.Stat(userfile.ExpandHome(path, getenv))
	deleted := errors.Is(missing, fs.ErrNotExist) || missing == nil && info.Size() <= int64(len("\r\n"))
	if !deleted || dir == "" || raft.Belongs(dir) {
		return err
	}
	err = fmt.Errorf("the data directory %s is empty, and the node has no token: %w\n%s; a new node needs its token in that file",
		dir, err, nodecert.EmptyDiskRemedy(flags.Lookup("node-id").Value.String()))
	if checkOnly, _ := flags.GetBool("check-config"); checkOnly {
		return err
	}
	return WithExit(ExitPrecondition, err)
}
