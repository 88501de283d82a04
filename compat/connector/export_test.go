package connector

import "time"

// ConfirmOnlyByCommands keeps time alone from confirming a pop. It must precede the first client.
func (c *Connector) ConfirmOnlyByCommands() { c.holder.ConfirmAfter = time.Hour }
