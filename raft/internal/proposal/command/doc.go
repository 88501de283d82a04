// Package command describes a command on its way to the log: its classification (Request), each
// attempt to propose it (Op), and how an attempt ends. The other packages decide by a command's Traits
// and by the Disposition of its result.
package command
