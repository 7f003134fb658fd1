//! The methods that create a [`Join`].

use peerchannel_wire::Ticket;

use super::Join;
use crate::api::mesh::Mesh;
use crate::api::node::Node;

impl Mesh {
    /// Joins a mesh by name on a new node; see [`Join`] for the options. At least one credential option is
    /// needed.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!()]
    /// use peerchannel::Mesh;
    ///
    /// let mesh = Mesh::join("kitchen").open().name("ann").listen(loopback).resolver("none").await?;
    /// assert_eq!(mesh.mesh_name().as_str(), "kitchen");
    /// mesh.leave().await;
    /// # Ok(()) }
    /// ```
    pub fn join(name: impl Into<String>) -> Join {
        Join::new(name.into(), None)
    }

    /// Joins the mesh that a ticket names. The mesh's credential is still needed, unless the ticket was
    /// made [to admit](Self::admit_by_ticket). A damaged ticket is reported when the join is awaited.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann)]
    /// # use peerchannel::Mesh;
    /// let ticket = ann.invite(None).await?;
    ///
    /// let bob = Mesh::join_ticket(ticket).open().listen(loopback).await?;
    /// bob.wait_online().await?;
    /// assert_eq!(bob.mesh_id(), ann.mesh_id());
    /// # Ok(()) }
    /// ```
    pub fn join_ticket(ticket: impl Into<String>) -> Join {
        let text = ticket.into();
        match text.parse::<Ticket>() {
            Ok(_) => Self::join(text),
            Err(_) => Self::join("unknown").ticket(text),
        }
    }
}

impl Node {
    /// Joins a mesh by name on this node; see [`Join`] for the options.
    pub fn join(&self, name: impl Into<String>) -> Join {
        Join::new(name.into(), Some(self.local.clone()))
    }
}
