//! Starts a group that replicates a `StoredApp`.

use std::sync::Arc;

use super::database::StoredDatabase;
use super::{Store, Stored, StoredApp, StoredHandle, sql};
use crate::app::AppHandle;
use crate::app::start::app_info;
use crate::service::{MonitoredStore, RaftGroupBuilder, RaftGroupService, StartError};

impl RaftGroupBuilder {
    /// Starts a node that replicates the database of `app`. The returned service provides a
    /// [`StoredHandle`], which serves proposals and reads even if this node is not the leader.
    ///
    /// The database is in the [data directory](Self::data_dir), unless
    /// [`database_dir`](Self::database_dir) names another place. See
    /// `docs/develop/database.md`.
    ///
    /// # Errors
    /// Returns a [`StartError`] in the same cases as [`start`](Self::start). Returns
    /// [`StartError::Storage`] if the database cannot be opened, does not match the log, or has a
    /// higher version than `A`.
    pub async fn start_stored<A: StoredApp>(
        mut self,
        app: A,
    ) -> Result<RaftGroupService<StoredHandle<A>>, StartError> {
        let location = self.database_location()?;
        let database = StoredDatabase::at(app, location.clone());
        let node = Arc::clone(&database.node);
        let calls = database.timer.cell();
        let reader = database.reader();
        let store = MonitoredStore {
            maintain: Box::new(database.maintenance()),
            size: Box::new(database.size()),
        };
        let monitored = location.clone();

        let builder = self.on_open(move |opened| {
            let node = node.get_or_init(|| opened.clone());
            calls.get_or_init(|| Arc::clone(node.inner().calls()));
            monitored.monitor(node, store);
        });
        let builder = builder.on_destroy(move || {
            location.destroy().and_then(|()| A::Store::on_destroyed(&location))
        });

        let mut app_info = app_info::<Stored<A>>();
        app_info.requirements = Box::new(sql::requirements::<A>);
        app_info.status = Arc::clone(&database.status);
        let service = builder.start_stored_host(Box::new(database), app_info).await?;
        let service = service.map(|raw| AppHandle::new(raw, reader));
        sql::serve(&service)?;
        Ok(service)
    }
}
