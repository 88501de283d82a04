package daemon

import (
	"fmt"

	"tercet.dev/tercet/internal/input/userfile"
	"tercet.dev/tercet/server/region"
)

func (o *Config) regionOptions() (region.Options, error) {
	remotes, err := o.Failover.Load(o.Region, o.Insecure)
	if err != nil {
		return region.Options{}, SetupError{err}
	}
	options := region.Options{Region: o.Region, Remotes: remotes, Quota: o.Failover.Quota}
	options.Strict, _ = region.ParseResidency(o.Failover.Residency)
	if o.Security.certified() {
		text, err := userfile.PEM(o.Security.Files.ClientCA)
		if err != nil {
			return options, SetupError{fmt.Errorf("--tls-client-ca: %w", err)}
		}
		options.ClientCA = string(text)
	}
	return options, nil
}

func (n *Node) openRegions(o region.Options) (err error) {
	o.Node, o.Tokens, o.Logger, o.Registerer = n.Raft, n.security.Tokens, n.log.Named("region"), n.registry
	o.Cells, o.AskOutbox = n.cells, n.cells.AskRoot
	if n.regions, err = region.New(o); err != nil {
		return err
	}
	n.background(n.regions.Run)
	return nil
}
