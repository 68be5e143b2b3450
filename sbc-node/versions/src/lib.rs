//! A version of the cluster's configuration: its texts and files, and their form in the log.
