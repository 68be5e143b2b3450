//! SNMP: the MIB, and an AgentX subagent (RFC 2741) that serves it.
