//! Connections to SQL databases: PostgreSQL, MySQL and MariaDB behind one interface.
